"""The deliberate changes since the latest release. Each has its step in the changelog. Empty this at a release."""

_ONE_WAY = "The manual showed only its successor, which is now the one way."

# Each key is a line as the check prints it. Its value says what users gain.
ACCEPTED: dict[str, str] = {
    "no longer true: setting RENDER_OPERATIONS exists, with the default None": "A result has the API's envelope.",
    "django_idempotency.urls.protect(strict): Parameter default was changed": "No view stays unprotected unnoticed.",
    "no longer true: django_idempotency.IdempotencyPolicy takes warn_of_secrets": "Responses are encrypted.",
    "no longer true: django_idempotency.IdempotencyPolicy.warn_of_secrets exists": "Responses are encrypted.",
    "no longer true: setting WARN_OF_SECRETS exists, with the default True": "Responses are encrypted.",
    "django_idempotency.IdempotencyPolicy(warn_of_secrets): Parameter was removed": "Responses are encrypted.",
    "no longer true: django_idempotency.IdempotencyPolicy.operation exists": _ONE_WAY,
    "no longer true: django_idempotency.IdempotencyPolicy.outcomes.release exists": _ONE_WAY,
    "no longer true: django_idempotency.OutcomeRules.release exists": _ONE_WAY,
    "no longer true: django_idempotency.operations.Operation.run exists": _ONE_WAY,
    "no longer true: django_idempotency.operations.Operation.run takes key": _ONE_WAY,
    "no longer true: django_idempotency.operations.Operation.run takes parameters": _ONE_WAY,
    "no longer true: django_idempotency.operations.Operation.run takes scope": _ONE_WAY,
    "no longer true: django_idempotency.operations.Operation.run takes self": _ONE_WAY,
    "no longer true: metric django_idempotency_left_to_a_person has the label database": _ONE_WAY,
    "no longer true: metric django_idempotency_left_to_a_person is a gauge": _ONE_WAY,
    "no longer true: metric django_idempotency_stuck has the label database": _ONE_WAY,
    "no longer true: metric django_idempotency_stuck is a gauge": _ONE_WAY,
    "no longer true: signal counted has the argument route": _ONE_WAY,
    "django_idempotency.operations.Operation.run: cannot be called any more": _ONE_WAY,
    "django_idempotency.tasks.sweep(limit): Parameter default was changed": "Each number is a limit.",
    "task django_idempotency.tasks.sweep(limit): Parameter default was changed": "Each number is a limit.",
}
