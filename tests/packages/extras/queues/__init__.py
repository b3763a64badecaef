"""The queues other than Celery, and a project that has them.

They read their settings once, so that project has its own processes.
"""
