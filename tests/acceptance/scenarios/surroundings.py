"""The pieces that projects put around a handler. Each leaves traces under its name, by which two runs are compared."""

import json
import threading
from collections import Counter
from contextlib import contextmanager
from functools import partial, wraps

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.contrib import messages
from django.contrib.auth.models import Group, User
from django.core import mail
from django.core.exceptions import BadRequest, PermissionDenied
from django.db import connection, transaction
from django.http import Http404, HttpResponse, HttpResponseRedirect, JsonResponse
from django.template import engines
from django.template.response import TemplateResponse
from rest_framework.authentication import BaseAuthentication
from rest_framework.views import exception_handler

from .generated_views import Refused
from .kinds_of_write import execute, unique

CLIENT_ERRORS = (BadRequest, Http404, PermissionDenied)
EFFECTS = ("row", "mail", "task", "message")


class Outage(Refused):
    """The project catches it like a refusal, but raises it from a ``ConnectionError``."""


class Traces:
    """Counts how often each piece runs, and carries out the effects that the seed has given it."""

    def __init__(self, task):
        self.task, self.effects, self.counted = task, {}, Counter()

    def leave(self, piece, request):
        self.counted["run", piece] += 1
        for effect in self.effects.get(piece, ()):
            if effect == "row":
                Group.objects.create(name=unique(piece))
            elif effect == "mail":
                transaction.on_commit(partial(mail.send_mail, piece, "", None, ["ann@example.com"]))
            elif effect == "task":
                self.task.delay(piece)
            else:
                messages.info(request, piece)

    def note_settings(self, when):
        for name in ("app.user", "app.tenant"):
            if read_setting(name):
                self.counted[name, when] += 1


def page(request, status):
    return TemplateResponse(request, engines["django"].from_string("A page {{ note }}"), {"note": ""}, status=status)


ANSWERS = {
    "JSON": lambda request, status: JsonResponse({"error": status}, status=status),
    "200": lambda request, status: JsonResponse({"error": status}),
    "page": page,
    "redirect": lambda request, status: HttpResponseRedirect(f"/sorry/{status}/"),
}
"""What a piece makes of an exception."""


def error_view(traces, status, answer):
    def view(request, exception=None):
        traces.leave(f"handler{status}", request)
        list(messages.get_messages(request))  # A project's base template shows them.
        if threading.current_thread() is not threading.main_thread():  # Under ASGI, Django takes any thread for it.
            connection.close()
        return ANSWERS[answer](request, status)

    return view


def rest_exception_handler(traces, wraps_errors, answer_to_own):
    def handle(error, context):
        traces.leave("exception_handler", context["request"])
        if answer_to_own and isinstance(error, Refused):
            return ANSWERS[answer_to_own](context["request"], 400)
        response = exception_handler(error, context)
        if response is not None and wraps_errors:
            response.data = {"errors": response.data}
        return response

    return handle


def middleware(traces, hooks, caught, answer):
    """:param hooks: the optional methods that it has."""

    def __init__(self, get_response):  # noqa: N807
        self.get_response = get_response

    def __call__(self, request):  # noqa: N807
        traces.leave("middleware", request)
        response = self.get_response(request)
        return HttpResponseRedirect("/login/") if response.status_code == 403 and "redirect" in hooks else response

    def process_exception(self, request, error):
        traces.leave("process_exception", request)
        return ANSWERS[answer](request, 400) if isinstance(error, caught) else None

    def process_template_response(self, request, response):
        traces.leave("process_template_response", request)
        response["X-Themed"] = "yes"
        return response

    optional = {
        each.__name__: each for each in (process_exception, process_template_response) if each.__name__ in hooks
    }
    return type("Middleware", (), {"__init__": __init__, "__call__": __call__, **optional})


class Around:
    """Acts before and after a call, and may turn its exception into a response. It is a decorator or a base class."""

    def __init__(self, name, traces, caught=(), answer="JSON", authenticate=None):
        self.name, self.traces, self.caught, self.answer, self.authenticate = name, traces, caught, answer, authenticate

    def before(self, request):
        if self.authenticate:
            request.user = self.authenticate(request)
        self.traces.leave(f"{self.name}.before", request)

    def after(self, request, response):
        self.traces.leave(f"{self.name}.after", request)
        response[f"X-{self.name}"] = "yes"
        return response

    def catch(self, request, error):
        self.traces.leave(f"{self.name}.catch", request)
        statuses = {Http404: 404, PermissionDenied: 403, BadRequest: 400, Refused: 400, Outage: 400}
        return ANSWERS[self.answer](request, statuses.get(type(error), 500))

    def unlock(self):
        """The next holder of a lock outside the database would miss the writes of an open transaction."""
        if connection.in_atomic_block:
            self.traces.counted["uncommitted", f"{self.name}.unlock"] += 1

    def call(self, view, request, /, *args, **kwargs):
        self.before(request)
        try:
            response = view(request, *args, **kwargs)
        except self.caught as error:
            return self.catch(request, error)
        finally:
            self.unlock()
        return self.after(request, response)

    async def acall(self, view, request, /, *args, **kwargs):
        await sync_to_async(self.before)(request)
        try:
            response = await view(request, *args, **kwargs)
        except self.caught as error:
            return await sync_to_async(self.catch)(request, error)
        finally:
            await sync_to_async(self.unlock)()
        return await sync_to_async(self.after)(request, response)

    def decorate(self, view):
        def wrapper(request, *args, **kwargs):
            return self.call(view, request, *args, **kwargs)

        async def async_wrapper(request, *args, **kwargs):
            return await self.acall(view, request, *args, **kwargs)

        return wraps(view)(async_wrapper if iscoroutinefunction(view) else wrapper)

    def as_base_class(self):
        around = self

        class Base:
            def dispatch(self, request, *args, **kwargs):
                call = around.acall if self.view_is_async else around.call
                return call(super().dispatch, request, *args, **kwargs)

        return Base


def _read():
    return User.objects.get(username="ann")


def _lock():
    with transaction.atomic():
        return User.objects.select_for_update().get(username="ann")


def _set_tenant():
    if connection.vendor == "postgresql":
        execute("SELECT set_config('app.tenant', 'seven', true)")
    return _read()


LOGINS = {
    "reads": _read,
    "creates": lambda: User.objects.get_or_create(username="new")[0],
    "creates or updates": lambda: User.objects.update_or_create(username="new", defaults={"email": "a@example.com"})[0],
    "locks": _lock,
    "sets the tenant": _set_tenant,
}


def login(traces, kind):
    def authenticate(request):
        user = LOGINS[kind]()
        traces.leave("authentication", request)
        return user

    return authenticate


def rest_authentication(authenticate):
    class Authentication(BaseAuthentication):
        def authenticate(self, request):
            return authenticate(request), None

    return Authentication


def read_setting(name):
    if connection.vendor != "postgresql":
        return ""
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting(%s, true)", [name])
        return cursor.fetchone()[0] or ""


@contextmanager
def adding_to_each_statement(value):
    """An execute wrapper like that of an audit log."""

    def add(run, sql, params, many, context):
        result = run(f"SELECT set_config('app.user', '{value}', true); {sql}", params, many, context)
        context["cursor"].cursor.nextset()
        return result

    with connection.execute_wrapper(add):
        yield


class Remembering:
    """An execute wrapper like that of a library for tenants. It sends a setting of the session if that changes."""

    def __init__(self):
        self.wanted = self.sent = ""

    def __call__(self, run, sql, params, many, context):
        if self.wanted != self.sent:
            self.sent = self.wanted
            execute("SELECT set_config('app.user', %s, false)", self.wanted)
        return run(sql, params, many, context)


@contextmanager
def remembering(value):
    wrapper = Remembering()
    with connection.execute_wrapper(wrapper):
        wrapper.wanted = value
        yield
        wrapper.wanted = ""
        execute("SELECT 1")


WRAPPERS = {"adds a setting": adding_to_each_statement, "remembers a setting": remembering}


def as_json(status, data):
    return HttpResponse(json.dumps(data, separators=(",", ":")), status=status, content_type="application/json")
