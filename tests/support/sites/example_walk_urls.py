"""The example's routes, and a list of them. The process of the tests lacks those of the apps with Stripe."""

from django.http import JsonResponse
from django.urls import URLResolver, path

from tests.support.sites.admin_urls import urlpatterns as example


def list_pages(patterns, prefix="/"):
    """Yield the app and the route of each view of the example, except for those of an API."""
    for each in patterns:
        route = prefix + str(each.pattern)
        if isinstance(each, URLResolver):
            if each.app_name != "admin":
                yield from list_pages(each.url_patterns, route)
        elif each.callback.__module__.startswith("example_project.") and not getattr(each.callback, "csrf_exempt", 0):
            yield each.callback.__module__.split(".")[1], route


urlpatterns = [path("pages/", lambda request: JsonResponse(list(list_pages(example)), safe=False)), *example]
