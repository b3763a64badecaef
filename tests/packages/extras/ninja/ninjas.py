"""Operations of Django Ninja around the handlers of the scenarios."""

from typing import Any

from asgiref.sync import sync_to_async
from django.http import HttpResponse
from django.urls import URLPattern
from ninja import NinjaAPI, Status
from ninja.errors import HttpError
from ninja.security import django_auth
from rest_framework.exceptions import APIException

from django_idempotency.ninja import idempotent
from tests.acceptance.scenarios.ways import METHODS, Call, Handler, Reply


def view_of(api: NinjaAPI, name: str) -> Any:
    """What Django calls for the operation of this name."""
    return next(each.callback for each in api.urls[0] if isinstance(each, URLPattern) and each.name == name)


def operation(handler: Handler, policy: dict[str, Any], name: str = "things", permission_classes: Any = None) -> Any:
    """@idempotent below @api.post(...). With permission classes, everybody may call it."""
    return _declare(handler, policy, name, permission_classes, lambda act: act)


def async_operation(
    handler: Handler, policy: dict[str, Any], name: str = "things", permission_classes: Any = None
) -> Any:
    """The same on an asynchronous function, which calls the handler in the thread of the request."""

    def make_async(act: Any) -> Any:
        async def act_async(request, response: HttpResponse):
            return await sync_to_async(act)(request, response)

        return act_async

    return _declare(handler, policy, name, permission_classes, make_async)


def _declare(handler: Handler, policy: dict[str, Any], name: str, permission_classes: Any, convert: Any) -> Any:
    api = NinjaAPI(auth=None if permission_classes else django_auth, urls_namespace=name)

    def act(request, response: HttpResponse):
        try:
            answer = handler(Call(request, {}))
        except APIException as error:  # what the table has raised
            raise HttpError(error.status_code, str(error)) from error
        if not isinstance(answer, Reply):
            return answer
        if answer.data is None:
            return HttpResponse(status=answer.status, headers=dict(answer.headers))
        for header, value in answer.headers.items():
            response[header] = value
        return Status(answer.status, answer.data)

    function = convert(act)
    function.__name__ = function.__qualname__ = name
    methods = [method.upper() for method in METHODS]
    api.api_operation(methods, "/", response={...: dict})(idempotent(**policy)(function))
    return view_of(api, name)
