"""The tag keeps its page out of Django's cache, which would give all visitors one key."""

import pytest
from django.core.cache import cache
from django.shortcuts import render
from django.template.response import TemplateResponse
from django.views.decorators.cache import cache_page
from rest_framework.decorators import api_view, permission_classes, renderer_classes
from rest_framework.renderers import TemplateHTMLRenderer
from rest_framework.response import Response

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.site import effect, rows

from .pages import TEMPLATES, read_key

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture(autouse=True)
def empty_cache(templates, settings):
    templates |= TEMPLATES | {"outer.html": '{% include "page.html" only %}'}
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    cache.clear()


@api_view()
@permission_classes([])
@renderer_classes([TemplateHTMLRenderer])
def page_of_rest_framework(request):
    return Response({}, template_name="page.html")


PAGES = {
    "render": lambda request: render(request, "page.html"),
    "TemplateResponse": lambda request: TemplateResponse(request, "page.html"),
    "included": lambda request: render(request, "outer.html"),
    "REST framework": page_of_rest_framework,
}


@idempotent_view(key=from_form, scope=lambda request: "everybody")
def book(request):
    return render(request, "thanks.html", {"ticket": effect()})


@pytest.mark.parametrize("page", PAGES)
@pytest.mark.parametrize("cached_by", ["cache_page", "middleware"])
def test_three_guests_book_three_tickets(site, settings, page, cached_by):
    if cached_by == "middleware":
        update, fetch = (f"django.middleware.cache.{each}CacheMiddleware" for each in ("Update", "FetchFrom"))
        settings.MIDDLEWARE = [update, *settings.MIDDLEWARE, fetch]
    site.add(cache_page(60)(PAGES[page]) if cached_by == "cache_page" else PAGES[page], "page")
    site.add(book)
    guest = site.client(None)
    for _ in range(3):
        guest.post("/things/", {"_idempotency_key": read_key(guest.get("/page/"))})
    assert rows() == 3


def test_a_page_without_the_tag_is_still_cached(site):
    site.add(cache_page(60)(lambda request: effect() and render(request, "thanks.html")))
    assert ([site.client(None).get("/things/").text for _ in range(2)], rows()) == (["Thank you"] * 2, 1)
