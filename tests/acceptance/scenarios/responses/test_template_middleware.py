"""With a key, process_template_response of a middleware does what it does without one."""

import subprocess
import sys

import pytest
from asgiref.sync import async_to_sync
from django import forms
from django.template import engines
from django.template.response import TemplateResponse
from django.test import AsyncClient
from django.utils.deprecation import MiddlewareMixin

from django_idempotency.operations import operation
from tests.acceptance.scenarios.site import KEY, assert_replays, effect, records, rows
from tests.acceptance.scenarios.ways import Reply, async_function, function, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]
each = pytest.mark.parametrize


class Basket(MiddlewareMixin):
    def process_request(self, request):
        self.item = "book"  # Only the instance that Django has made knows this.

    def process_template_response(self, request, response):
        response.context_data["basket"].append(self.item)
        return response


class AsyncGift(MiddlewareMixin):
    async def process_template_response(self, request, response):
        return TemplateResponse(request, response.template_name, {**response.context_data, "basket": ["gift"]})


class Envelope(MiddlewareMixin):
    def process_template_response(self, request, response):
        response.data, response.status_code = {"code": response.status_code, "result": response.data}, 200
        return response


class RenderedEnvelope(Envelope):
    def process_template_response(self, request, response):
        response.content = super().process_template_response(request, response).rendered_content
        return response


class CallsTheView(MiddlewareMixin):
    """As a profiler does. Django then skips its own call of the view."""

    def process_view(self, request, view, args, kwargs):
        return view(request, *args, **kwargs)


class Forgetful(MiddlewareMixin):
    def process_template_response(self, request, response):
        pass


@pytest.fixture
def install(settings):
    def add(*classes):
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, *(f"{__name__}.{cls.__name__}" for cls in classes)]

    return add


class LineForm(forms.Form):
    quantity = forms.IntegerField()


def show_basket(call):
    form = LineForm(call.data)
    if form.is_valid():
        effect()
    template = engines["django"].from_string("{{ basket|join:',' }} {{ form.quantity.errors.0 }}")
    return TemplateResponse(call.request, template, {"form": form})


@each("way", [function, async_function])
@each("server", ["WSGI", "ASGI"])
def test_a_page_has_the_context_of_each_middleware_once_and_in_order(site, install, way, server):
    install(Basket, AsyncGift)
    site.add(way(show_basket, {"required": False, "scope": lambda request: "ann"}))
    post = site.client(None).post if server == "WSGI" else async_to_sync(AsyncClient().post)
    for headers in ({}, {KEY: "k"}):
        wrong = post("/things/", {"quantity": "x"}, headers=headers)
        assert (wrong.text, wrong.context_data["basket"]) == ("gift,book Enter a whole number.", ["gift", "book"])
    first, again = (post("/things/", {"quantity": "1"}, headers={KEY: "k"}) for _ in range(2))
    assert (first.text, rows()) == ("gift,book ", 1)
    assert_replays(again, first)


@each("envelope", [Envelope, RenderedEnvelope])
def test_a_response_and_its_replay_have_one_envelope_and_an_error_in_it_frees_the_key(site, install, envelope, mode):
    install(envelope)
    site.add(viewset(lambda call: Reply(call.data["status"], "text"), {"mode": mode}))
    assert site.send(body={"status": 400}).json() == {"code": 400, "result": "text"}
    first = site.send(body={"status": 201})
    assert first.json() == {"code": 201, "result": "text"}
    assert_replays(site.send(body={"status": 201}), first)


def test_behind_a_middleware_that_calls_the_view_another_still_shapes_the_recorded_response(site, install):
    install(Envelope, CallsTheView)
    site.add(viewset(lambda call: Reply(201, "text"), {}))
    first = site.send()
    assert first.json() == {"code": 201, "result": "text"}
    assert_replays(site.send(), first)


@operation("tests.order_in_an_envelope")
def place_order(op):
    return op.finish(lambda: {"order": str(effect().pk)})


@each("envelope", [Envelope, RenderedEnvelope])
def test_a_middleware_treats_the_result_of_an_operation_and_its_replay_alike(site, install, envelope):
    install(envelope)
    site.add(viewset(lambda call: Reply(200, place_order().data), {"mode": "phased"}))
    first = site.send()
    assert_replays(site.send(), first)


def test_a_middleware_that_returns_nothing_is_named_and_rolls_the_view_back(site, install):
    install(Forgetful)
    site.add(function(show_basket, {"required": False}))
    assert "Forgetful" in str(site.send(body={"quantity": 1}).exc_info[1])
    assert (rows(), records()) == (0, 0)
    assert "Forgetful" in str(site.send(key=None).exc_info[1])


def test_handlers_are_watched_before_a_project_imports_its_views():
    program = """
import django
from django.conf import settings
from django.core.handlers.base import BaseHandler
before = BaseHandler.load_middleware
settings.configure(INSTALLED_APPS=["django_idempotency"])
django.setup()
assert BaseHandler.load_middleware is not before
"""
    subprocess.run([sys.executable, "-c", program], check=True)
