"""The result of an operation has the form that the renderer of its view gives to all other responses."""

import pytest
from django.urls import clear_url_caches
from rest_framework.renderers import BrowsableAPIRenderer, JSONRenderer

from django_idempotency import IdempotencyMode
from tests.acceptance.scenarios.phased_helpers import returning, three_lines
from tests.acceptance.scenarios.site import Handling, assert_replays, rows
from tests.acceptance.scenarios.ways import REST, viewset

pytestmark = pytest.mark.usefixtures("own_registry", "committed")


class Envelope(JSONRenderer):
    def render(self, data, accepted_media_type=None, renderer_context=None):
        return super().render({"status": renderer_context["response"].status_code, "data": data})


class CamelCase(JSONRenderer):
    def render(self, data, accepted_media_type=None, renderer_context=None):
        return super().render(data and {name.replace("_n", "N"): value for name, value in data.items()})


class Broken(JSONRenderer):
    def render(self, data, accepted_media_type=None, renderer_context=None):
        return super().render(data.serializer.data)


def send_twice(site, pay, *renderers, way=viewset):
    site.add(way(Handling(three_lines(pay)), {"mode": IdempotencyMode.PHASED}, renderer_classes=renderers))
    first = site.send()
    assert_replays(site.send(), first)
    assert rows() == 1
    return first


@pytest.mark.parametrize("way", REST.values(), ids=REST)
def test_a_result_and_its_replay_are_rendered(site, case, way):
    for renderer, result, expected in [
        (Envelope, {"order_name": "a"}, {"status": 201, "data": {"order_name": "a"}}),
        (Envelope, None, {"status": 201, "data": None}),
        (CamelCase, {"order_name": "a"}, {"orderName": "a"}),
        (CamelCase, None, None),
        (JSONRenderer, None, None),
    ]:
        with case(f"{renderer.__name__} of {result}"):
            first = send_twice(site, returning(result), renderer, BrowsableAPIRenderer, way=way)
            assert (first.status_code, first.json()) == (201, expected)


@pytest.mark.wide
def test_a_status_without_content_gets_no_envelope(site):
    first = send_twice(site, returning(None, status=204), Envelope)
    assert (first.status_code, first.content) == (204, b"")


@pytest.mark.wide
def test_a_content_type_that_the_operation_has_chosen_stays(site):
    pay = returning({"order_name": "a"}, status=402, headers=[("Content-Type", "application/problem+json")])
    first = send_twice(site, pay, CamelCase)
    assert (first["Content-Type"], first.json()) == ("application/problem+json", {"orderName": "a"})


@pytest.mark.wide
def test_a_project_can_keep_the_recorded_form(site, settings):
    settings.IDEMPOTENCY = {"RENDER_OPERATIONS": False}
    assert send_twice(site, returning({"order_name": "a"}), Envelope).json() == {"order_name": "a"}


@pytest.mark.wide
def test_a_retry_gets_the_recorded_form_if_the_renderer_fails(site, caplog):
    pay = returning({"order_name": "a"})
    send_twice(site, pay, JSONRenderer)
    site.urlpatterns.clear()
    site.add(viewset(Handling(three_lines(pay)), {"mode": IdempotencyMode.PHASED}, renderer_classes=[Broken]))
    clear_url_caches()
    assert site.send().json() == {"order_name": "a"}
    assert "could not be rendered" in caplog.text
