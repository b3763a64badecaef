"""Each seed makes a small project: a handler, and what is around it. It can be built with and without this package."""

import random
from contextlib import nullcontext
from copy import copy
from functools import partial

from asgiref.sync import iscoroutinefunction, sync_to_async
from django import forms
from django.contrib.auth.decorators import login_required
from django.contrib.auth.mixins import LoginRequiredMixin
from django.core.exceptions import BadRequest, PermissionDenied
from django.db import connection, transaction
from django.http import Http404, HttpResponseRedirect
from django.urls import path
from django.views import View
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST
from django.views.generic import FormView
from rest_framework import exceptions
from rest_framework.decorators import api_view
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSet

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.urls import protect

from . import surroundings
from .generated_views import Refused
from .surroundings import ANSWERS, CLIENT_ERRORS, EFFECTS, LOGINS, WRAPPERS, Around, Outage, Traces

WAYS = {
    "function": ("idempotent_view", "protect"),
    "async function": ("idempotent_view", "protect"),
    "View": ("idempotent_view", "protect", "protect"),
    "async View": ("idempotent_view", "protect"),
    "FormView": ("idempotent_view", "protect"),
    "APIView": ("mixin", "protect"),
    "ViewSet": ("mixin", "protect"),
    "api_view": ("idempotent", "protect"),
}
"""The kinds of view, and the ways to protect each."""

MODES = [*IdempotencyMode, IdempotencyMode.ATOMIC, IdempotencyMode.AT_MOST_ONCE]
CAUGHT = [(), (), CLIENT_ERRORS, (*CLIENT_ERRORS, Refused), (Exception,), (Refused,)]
RETURNED = [201, 201, 201, "page", "redirect", 400, 404, 409, 500]
RAISED = [Http404, Http404, Http404, PermissionDenied, BadRequest, Refused, Refused, Refused, Outage, RuntimeError]
BATCHES = ["by a batch", "by a batch with its key", "by a view that hands its request on"]

OF_HANDLER = "handler"
_current = []
"""The handler whose operation runs, since an operation takes only what can be stored."""


@operation("scenarios.surroundings")
def finish(op):
    return op.finish(_current[-1])


class Project:
    ways = WAYS

    def __init__(self, seed, task):
        self.random, self.traces, self.choices = random.Random(seed), Traces(task), {}
        self.kind = self.choose("kind", [*self.ways])
        self.way = self.choose("way", self.ways[self.kind])
        self.mode = self.choose("mode", MODES)
        self.is_async, self.is_rest = "async" in self.kind, self.kind in ("APIView", "ViewSet", "api_view")
        self.answered_by_framework = (Http404, PermissionDenied, exceptions.ValidationError) if self.is_rest else ()
        self.atomic_requests = self.choose("ATOMIC_REQUESTS", [False, not self.is_async])
        self.server = self.choose("server", ["WSGI", "WSGI", "ASGI"])
        self.caller = self.choose("called", ["by its URL"] * 6 + ["by keyword", "by another view", *BATCHES])
        if self.caller in BATCHES and self.mode is IdempotencyMode.PHASED:  # Its key covers no item.
            self.caller = self.choices["called"] = "by its URL"
        self.is_item = self.caller in BATCHES
        self._choose_handler()
        self._choose_surroundings()

    def __str__(self):
        return f"{self.choices}, {self.traces.effects}"

    def choose(self, name, options):
        self.choices[name] = self.random.choice(options)
        return self.choices[name]

    def give_effects(self, *pieces, chance=0.25):
        for piece in pieces:
            if effects := [each for each in EFFECTS if self.random.random() < chance]:
                self.traces.effects[piece] = effects

    def _choose_handler(self):
        # In PHASED mode, a success must come from an operation.
        returned = [201] * 6 + [400, 404] if self.mode is IdempotencyMode.PHASED else RETURNED
        self.end = self.choose("end", returned + RAISED + [exceptions.ValidationError] * 2 * self.is_rest)
        # In PHASED mode, only an operation may act.
        if self.mode is not IdempotencyMode.PHASED or self.end == 201:
            self.give_effects(OF_HANDLER, chance=0.6)
        self.wrapper = self.choose("wrapper", [None, None, *WRAPPERS])
        self.has_block = self.choose("block", [False, False, True])

    def _choose_surroundings(self):
        self.login = self.choose("login", [None] * 3 + [*LOGINS])
        self.give_effects("authentication", "middleware", "exception_handler", "process_exception")
        self.error_views = {}
        for status in (400, 403, 404, 500):
            if answer := self.choose(f"handler{status}", [None, *ANSWERS] if status < 500 else [None, "JSON"]):
                self.error_views[f"handler{status}"] = surroundings.error_view(self.traces, status, answer)
                self.give_effects(f"handler{status}", chance=0.4)
        hooks = ["redirect", "process_exception", "process_template_response"]
        self.hooks = self.choices["middleware"] = [each for each in hooks if self.random.random() < 0.3]
        self.caught_by_middleware = self.choose("middleware catches", CAUGHT[:4])
        answer = self.middleware_answer = self.choose("middleware answers", [*ANSWERS])
        self.middleware = surroundings.middleware(self.traces, self.hooks, self.caught_by_middleware, answer)
        self.wraps_errors = self.choose("exception handler", [False, True])
        self.answer_to_own = self.is_rest and self.choose("exception handler answers own", [None] * 4 + [*ANSWERS])
        if self.answer_to_own:
            self.answered_by_framework += (Refused, Outage)
        self.django_decorator = self.choose("Django's decorator", [None, login_required, require_POST, never_cache])
        self.has_access_mixin = self.choose("LoginRequiredMixin", [False, True])
        # protect() refuses a view with an unknown decorator.
        is_class, takes_decorators = "View" in self.kind, self.way != "protect"
        self.outer = self._choose_around("outer", takes_decorators)
        self.base = self._choose_around("base", is_class)
        self.inner = self._choose_around("inner", takes_decorators and "function" in self.kind)
        self.is_base_outside = self.way == "protect" and not self.is_rest
        if self.base and self.way != "protect":
            self.is_base_outside = self.choose("base is outside", [False, True])
        self._keep_to_rules()

    def _keep_to_rules(self):
        """Take back the choices that make a project wrong, whatever this package does."""
        if self.is_rest and self.atomic_requests:  # The REST framework has marked the transaction for rollback.
            for piece in ("base.after", "outer.after"):
                if "row" in self.traces.effects.get(piece, ()):
                    self.traces.effects[piece].remove("row")
        if self.mode is IdempotencyMode.PHASED:  # Only its operation may act, or report a success.
            self.answer_to_own = self.answer_to_own and "JSON"
            for around in filter(None, [self.inner, None if self.is_base_outside else self.base]):
                around.answer = "JSON"
                self.traces.effects.pop(f"{around.name}.after", None)

    def _choose_around(self, name, is_possible):
        if not is_possible or self.random.random() < 0.3:
            return None
        self.give_effects(f"{name}.before", f"{name}.after", f"{name}.catch", chance=0.15)
        caught, answer = self.choose(f"{name} catches", CAUGHT), self.choose(f"{name} answers", [*ANSWERS])
        return Around(name, self.traces, caught, answer)

    # The handler.

    def act(self, request):
        wrapper = WRAPPERS[self.wrapper]("ann") if self.wrapper and connection.vendor == "postgresql" else nullcontext()
        with wrapper, transaction.atomic() if self.has_block else nullcontext():
            self.traces.leave(OF_HANDLER, request)
            self.traces.note_settings("in the wrapper")
        self.traces.note_settings("after the wrapper")
        return {"for": request.user.username}

    def handle(self, request):
        assert request.user.is_authenticated
        if self.mode is IdempotencyMode.PHASED and self.end == 201 and self._way:
            _current[:] = [partial(self.act, request)]
            seen = finish().data
        else:
            seen = self.act(request)
        if self.end is Outage:
            raise Outage from ConnectionError()
        if isinstance(self.end, type):
            raise self.end
        if self.end == "page":
            return surroundings.page(request, 200)
        if self.end == "redirect":
            return HttpResponseRedirect("/thanks/")
        return Response(seen, self.end) if self.is_rest else surroundings.as_json(self.end, seen)

    # The project.

    def build(self, *, is_protected):
        """Return the view of the project's URL."""
        self._policy = IdempotencyPolicy(mode=self.mode, required=False)
        self._way = self.way if is_protected else None
        self._authenticate = self.login and surroundings.login(self.traces, self.login)
        view = self._build_rest_view() if self.is_rest else self._build_django_view()
        if self.django_decorator:
            view = self.django_decorator(view)
        if self._way == "protect":
            view = protect([path("", view)], self._policy)[0].callback
        if self.outer:
            view = self.outer.decorate(view)
        if self._authenticate and not self.is_rest:
            view = Around("login", self.traces, authenticate=self._authenticate).decorate(view)
        return self._build_caller(view)

    def _build_django_view(self):
        if "function" in self.kind:

            def view(request):
                return self.handle(request)

            async def async_view(request):
                return await sync_to_async(self.handle)(request)

            view = _name(async_view if self.is_async else view)
            view = self.inner.decorate(view) if self.inner else view
            return idempotent_view(self._policy)(view) if self._way == "idempotent_view" else view

        async def post(_, request):
            return await sync_to_async(self.handle)(request)

        base, members = View, {"post": post if self.is_async else lambda _, request: self.handle(request)}
        if self.kind == "FormView":
            base, members = (
                FormView,
                {"form_class": forms.Form, "form_valid": lambda view, _: self.handle(view.request)},
            )
        inside, outside = self._list_bases()
        cls = _class(*inside, base, **members)
        if self._way == "idempotent_view":
            cls = idempotent_view(self._policy)(cls)
        access = [LoginRequiredMixin] if self.has_access_mixin and not self.is_async else []
        return _class(*access, *outside, cls).as_view()

    def _build_rest_view(self):
        members = (
            {"authentication_classes": [surroundings.rest_authentication(self._authenticate)]} if self.login else {}
        )
        if self.kind == "api_view":

            def view(request):
                return self.handle(request)

            vars(view).update(members)
            view = api_view(["POST"])(_name(view))
            return idempotent(self._policy)(view) if self._way == "idempotent" else view
        inside, outside = self._list_bases()
        if self._way == "mixin":
            outside, members["idempotency_policy"] = [*outside, IdempotencyMixin], self._policy
        if self.kind == "APIView":
            return _class(*outside, *inside, APIView, post=lambda _, request: self.handle(request), **members).as_view()
        cls = _class(*outside, *inside, ViewSet, create=lambda _, request: self.handle(request), **members)
        return cls.as_view({"post": "create"})

    def _list_bases(self):
        """Return those behind the protection, and those in front of it."""
        bases = [self.base.as_base_class()] if self.base else []
        return ([], bases) if self.is_base_outside else (bases, [])

    def _build_caller(self, view):
        if self.caller == "by its URL":
            return view

        self._view_of_item = view

        def call(request):
            return view(request=request) if self.caller == "by keyword" else view(request)

        def call_with_item(request):
            item = request if self.caller == "by a view that hands its request on" else copy(request)
            if self.caller == "by a batch":
                item.META = {name: value for name, value in request.META.items() if name != "HTTP_IDEMPOTENCY_KEY"}
                vars(item).pop("headers", None)
            return self._view_of_item(request=item)  # A batch finds it by its URL, and not in a closure.

        inner = call_with_item if self.is_item else call

        async def call_async(request):
            return await inner(request)

        caller = _name(call_async if iscoroutinefunction(view) else inner, "caller")
        return idempotent_view(self._policy)(caller) if self._way and self.is_item else caller


def _name(function, name="things"):
    function.__name__ = function.__qualname__ = name
    return function


def _class(*bases, **members):
    return type("Things", bases, {"__module__": __name__, "__qualname__": "Things", **members})
