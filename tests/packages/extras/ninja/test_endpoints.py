"""Which operations of Django Ninja have no protection."""

from django.urls import path
from ninja import NinjaAPI

from django_idempotency.ninja import idempotent
from django_idempotency.urls import protect
from django_idempotency.urls.discovery.endpoints import find_endpoints


def read(request): ...


def write(request): ...


def protected(request): ...


def test_operations_are_listed_by_their_methods_and_the_pages_of_the_documentation_are_not(settings):
    api = NinjaAPI(urls_namespace="endpoints")
    api.get("/both")(read)
    api.post("/both")(write)
    api.post("/protected")(idempotent(protected))
    settings.ROOT_URLCONF = type("urls", (), {"urlpatterns": [path("api/", api.urls)]})
    assert [(each.method, each.url, each.view, each.is_protected) for each in find_endpoints()] == [
        ("POST", "/api/both", f"{__name__}.write", False),
        ("POST", "/api/protected", f"{__name__}.protected", True),
    ]


def test_protect_names_only_the_operations_without_a_protection_of_their_own(settings):
    api = NinjaAPI(urls_namespace="under-protect")
    api.post("/both")(write)
    api.patch("/both")(idempotent(lambda request: None, endpoint="both"))
    settings.ROOT_URLCONF = type(
        "urls", (), {"urlpatterns": [path("api/", protect(api.urls, mode="atomic", strict=False))]}
    )
    left, own = find_endpoints()
    assert "Django Ninja" in left.omission.reason
    assert (own.is_protected, own.omission) == (True, None)
