"""Rendering belongs to the effect: it happens once, and if it fails, nothing is kept."""

import pytest
from django.template import engines
from django.template.response import TemplateResponse

from tests.acceptance.scenarios.site import Handling, assert_replays, effect, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, function, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class TestRendering:
    def test_what_cannot_be_rendered_has_no_effect(self, site):
        def handle(call):
            effect()
            return Reply(201, {"what": object()})

        site.add(viewset(Handling(handle, answers()), {}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_a_template_that_fails_has_no_effect(self, site):
        template = engines["django"].from_string("{{ fails }}")

        class Fails:
            def __str__(self):
                raise RuntimeError("in the template")

        def handle(call):
            effect()
            return TemplateResponse(call.django_request, template, {"fails": Fails()})

        site.add(function(Handling(handle, answers()), {}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_what_the_template_writes_belongs_to_the_effect(self, site):
        template = engines["django"].from_string("{{ writes }}")

        class Writes:
            def __str__(self):
                return str(effect().pk)

        def handle(call):
            return TemplateResponse(call.django_request, template, {"writes": Writes()}, status=201)

        handler = Handling(handle)
        site.add(function(handler, {}))
        first = site.send()
        assert_replays(site.send(), first)
        assert rows() == 1

    def test_callbacks_after_rendering_run_once(self, site):
        ran = []
        template = engines["django"].from_string("text")

        def handle(call):
            effect()
            response = TemplateResponse(call.django_request, template)
            response.add_post_render_callback(lambda response: ran.append(response.status_code))
            return response

        site.add(function(Handling(handle), {}))
        site.send()
        site.send()
        assert ran == [200]
