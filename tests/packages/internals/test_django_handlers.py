"""Django's handler keeps the hooks of its middleware in two lists."""

import pytest
from django.core.handlers.wsgi import WSGIHandler
from django.utils.deprecation import MiddlewareMixin

from django_idempotency.internals.django.handlers import template_hooks_of

pytestmark = pytest.mark.wide


class WithHook(MiddlewareMixin):
    def process_template_response(self, request, response):
        return response


def test_a_request_leads_to_the_template_hooks_of_its_handler(settings, rf):
    settings.MIDDLEWARE = [f"{__name__}.WithHook"]
    request, [process_view] = rf.get("/"), WSGIHandler()._view_middleware
    process_view(request, None, (), {})
    assert [type(hook.__self__) for hook in template_hooks_of(request)] == [WithHook]


def test_a_handler_without_template_hooks_gets_no_further_work(settings):
    settings.MIDDLEWARE = []
    assert WSGIHandler()._view_middleware == []
