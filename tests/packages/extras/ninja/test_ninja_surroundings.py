"""The generated surroundings, around an operation of Django Ninja."""

from asgiref.sync import sync_to_async
from django.http import Http404
from ninja import NinjaAPI
from ninja.renderers import JSONRenderer

from django_idempotency.ninja import idempotent
from tests.acceptance.scenarios.generated_surroundings import Project

from .ninjas import view_of


class Compact(JSONRenderer):
    """It writes the result of an operation as the handler writes its own."""

    json_dumps_params = {"separators": (",", ":")}  # noqa: RUF012


class NinjaProject(Project):
    ways = {"operation": ["idempotent"], "async operation": ["idempotent"]}  # noqa: RUF012

    def __init__(self, seed, task):
        super().__init__(seed, task)
        self.answered_by_framework = (Http404,)

    def handle(self, request):
        response = super().handle(request)
        if response.status_code == 201:
            response["Content-Type"] = "application/json; charset=utf-8"
        return response

    def _build_django_view(self):
        def things(request):
            return self.handle(request)

        async def async_things(request):
            return await sync_to_async(self.handle)(request)

        function = async_things if self.is_async else things
        function.__name__ = function.__qualname__ = "things"
        api = NinjaAPI(urls_namespace="things", renderer=Compact())
        api.post("/")(idempotent(self._policy)(function) if self._way else function)
        return view_of(api, "things")


def test_a_key_changes_nothing_around_an_operation(play_projects):
    play_projects(NinjaProject, range(200))
