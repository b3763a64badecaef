"""A project with the queues other than Celery. They read their settings once, so it has its own processes."""
