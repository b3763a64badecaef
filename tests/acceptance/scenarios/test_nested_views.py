"""A protected view that another protected view calls."""

from __future__ import annotations

import pytest

from .site import Handling, assert_replays, records, rows
from .table import answers
from .ways import (
    function,
    viewset,
)

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class TestViewsThatCallViews:
    def test_a_protected_view_inside_another_is_loud(self, site, mode):
        inner = function(Handling(answers()), {"mode": mode}, "inner")
        site.add(function(Handling(lambda call: inner(call.django_request)), {"mode": mode}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)

    def test_a_protected_view_that_was_not_asked_for_a_key_can_be_called(self, site):
        inner = function(Handling(answers()), {"required": False, "methods": ("DELETE",)}, "inner")
        site.add(viewset(Handling(lambda call: inner(call.django_request)), {}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
