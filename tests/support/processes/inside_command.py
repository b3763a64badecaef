"""Run code as a management command of a project does."""

from django.core.management import BaseCommand, call_command


def run_inside(name, function, *args, **kwargs):
    """Call the function in a command with this name, and return its result."""
    results = []

    class Command(BaseCommand):
        __module__ = f"shop.management.commands.{name}"

        def handle(self, **options):
            results.append(function(*args, **kwargs))

    call_command(Command())
    return results[0]
