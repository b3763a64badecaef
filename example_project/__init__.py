"""A small shop that shows how to use django_idempotency. README.md says what each app shows, and where to begin."""
