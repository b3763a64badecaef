"""django-celery-beat, which does not allow the newest Django, and so has an environment of its own."""
