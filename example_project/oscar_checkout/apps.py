from oscar.apps.checkout import apps


class CheckoutConfig(apps.CheckoutConfig):
    name = "example_project.oscar_checkout"

    def ready(self) -> None:
        super().ready()
        from . import receivers  # noqa: F401
