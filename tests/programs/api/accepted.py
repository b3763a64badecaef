"""The deliberate changes since the latest release. Each has its step in the changelog. Empty this at a release."""

# Each key is a line as the check prints it. Its value says what users gain.
ACCEPTED: dict[str, str] = {
    "no longer true: setting RENDER_OPERATIONS exists, with the default None": "A result has the API's envelope.",
    "django_idempotency.urls.protect(strict): Parameter default was changed": "No view stays unprotected unnoticed.",
    "no longer true: django_idempotency.IdempotencyPolicy takes warn_of_secrets": "Responses are encrypted.",
    "no longer true: django_idempotency.IdempotencyPolicy.warn_of_secrets exists": "Responses are encrypted.",
    "no longer true: setting WARN_OF_SECRETS exists, with the default True": "Responses are encrypted.",
    "django_idempotency.IdempotencyPolicy(warn_of_secrets): Parameter was removed": "Responses are encrypted.",
}
