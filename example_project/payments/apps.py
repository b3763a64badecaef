from django.apps import AppConfig


class PaymentsConfig(AppConfig):
    name = "example_project.payments"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        # Load the Celery app in every process, so that tasks go to the configured broker.
        from .. import celery  # noqa: F401
