"""The module that a reader of the guide to tasks writes for ``django.tasks``."""

import re

from .recipes import find_recipe


def find_task_of_django() -> str:
    """Return the function ``make_invoice`` without its lines for Celery, and the task that calls it."""
    function = re.sub(r"(?m)^.*(shared_task|IdempotentTask).*\n", "", find_recipe("tasks.md", "def make_invoice"))
    return function + "\n\n" + find_recipe("tasks.md", "def invoice(")
