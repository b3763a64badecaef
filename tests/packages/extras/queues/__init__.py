"""A project with Huey, Django Q, django-rq and Dramatiq. They read their settings once, so it has its own processes."""
