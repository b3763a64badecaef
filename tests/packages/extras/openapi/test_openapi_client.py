"""A client that openapi-python-client generates gets the same from a protected view as from an unprotected one."""

import json
import subprocess
import sys
from importlib import import_module
from itertools import product
from uuid import uuid4

import httpx
import pytest
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from django.urls import path
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.settings import patched_settings
from drf_spectacular.utils import OpenApiParameter, extend_schema
from drf_spectacular.validation import validate_schema
from ninja import NinjaAPI, Schema
from ninja.responses import codes_4xx
from rest_framework.generics import GenericAPIView
from rest_framework.serializers import CharField, Serializer

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from django_idempotency.ninja import idempotent
from example_project.payments.factories import AccountFactory
from example_project.payments.models import Account

pytestmark = [
    pytest.mark.django_db(transaction=True),
]

STATUSES = (400, 409, 410, 412, 422, 428, 503)
BODIES = {
    "json": ('{"reason": "Sold out"}', "application/json"),
    "html": ("<h1>Service Unavailable</h1>", "text/html"),
    "empty": ("", "application/json"),
}
POLICY = {"required": False, "scope": lambda request: "everybody"}


class ReasonSerializer(Serializer):
    reason = CharField()


class OptionalReasonSerializer(Serializer):
    reason = CharField(required=False)


class Reason(Schema):
    reason: str


class OptionalReason(Schema):
    reason: str = ""


def declarations(reason, optional_reason, general):
    """Return what views declare beside their 200, each with the bodies that fit it."""
    return {
        "nothing": ({}, BODIES),
        "statuses": (dict.fromkeys(STATUSES), BODIES),
        "bodies": (dict.fromkeys(STATUSES, reason), ["json"]),
        "optional": (dict.fromkeys(STATUSES, optional_reason), ["json"]),
        "ranges": (dict.fromkeys(general, reason), ["json"]),
    }


OF_DRF = declarations(ReasonSerializer, OptionalReasonSerializer, ["4XX", "default"])
OF_NINJA = declarations(Reason, OptionalReason, [codes_4xx, ...])


def answer(status, kind):
    content, content_type = BODIES[kind]
    return HttpResponse(content, content_type=content_type, status=status)


def drf_view(name, responses, mixins):
    class Orders(*mixins, GenericAPIView):
        authentication_classes = permission_classes = throttle_classes = ()
        queryset = Account.objects.all()
        lookup_field = "name"
        idempotency_policy = IdempotencyPolicy(endpoint=name, **POLICY)

        @extend_schema(
            operation_id=name,
            tags=["default"],
            parameters=[OpenApiParameter("status", int), OpenApiParameter("kind", str)],
            request=None,
            responses={200: ReasonSerializer, **responses},
        )
        def patch(self, request, name):
            return answer(int(request.GET["status"]), request.GET["kind"])

    return Orders.as_view()


def build_drf():
    """Return the URLs and the schema of an API that has each view with protection and without."""
    variants = {"plain": (), "protected": (IdempotencyMixin,), "versioned": (IdempotencyMixin, PreconditionMixin)}
    patterns = [
        path(f"{variant}_{declared}", drf_view(f"{variant}_{declared}", responses, mixins), {"name": "main"})
        for (variant, mixins), (declared, (responses, _)) in product(variants.items(), OF_DRF.items())
    ]
    schema = SchemaGenerator(patterns=patterns).get_schema(public=True)
    validate_schema(schema)
    return patterns, schema


def build_ninja(api_class=NinjaAPI):
    """Return the URLs and the schema of an API that has each operation with protection and without."""
    api = api_class(urls_namespace=uuid4().hex)
    for variant, (declared, (responses, _)) in product(["plain", "protected"], OF_NINJA.items()):
        name = f"{variant}_{declared}"

        def order(request, status: int, kind: str):
            return answer(status, kind)

        handler = order if variant == "plain" else idempotent(endpoint=name, **POLICY)(order)
        api.patch(f"/{name}", operation_id=name, response={200: Reason, **responses})(handler)
    return [path("", api.urls)], api.get_openapi_schema(path_prefix="/")


@pytest.fixture
def generate_client(settings, tmp_path, monkeypatch):
    """Return a function that serves an API, and returns a function that calls it through a generated client."""
    settings.REST_FRAMEWORK = settings.REST_FRAMEWORK | {"DEFAULT_SCHEMA_CLASS": "drf_spectacular.openapi.AutoSchema"}
    http = httpx.Client(transport=httpx.WSGITransport(WSGIHandler()), base_url="http://testserver")

    def generate(patterns, schema):
        settings.ROOT_URLCONF = type("Site", (), {"urlpatterns": patterns})
        (tmp_path / "schema.json").write_text(json.dumps(schema))
        (tmp_path / "config.json").write_text('{"post_hooks": []}')  # They only format the code.
        options = "--path schema.json --config config.json --meta none --output-path shop_client --fail-on-warning"
        command = [sys.executable, "-m", "openapi_python_client", "generate", *options.split()]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        monkeypatch.syspath_prepend(tmp_path)
        client = import_module("shop_client").Client("http://testserver").set_httpx_client(http)

        def call(name, status, kind="json", **headers):
            operation = import_module(f"shop_client.api.default.{name}")
            return operation.sync_detailed(client=client, status=status, kind=kind, **headers)

        return call

    with http:
        yield generate
    for name in [name for name in sys.modules if name.partition(".")[0] == "shop_client"]:
        del sys.modules[name]


def reuse_key(call, name):
    key = str(uuid4())
    assert call(name, 200, idempotency_key=key).parsed.reason == "Sold out"
    return call(name, 201, idempotency_key=key)


@pytest.mark.parametrize(
    ("build", "declared", "variants"),
    [(build_drf, OF_DRF, ["protected", "versioned"]), (build_ninja, OF_NINJA, ["protected"])],
    ids=["drf", "ninja"],
)
def test_a_generated_client_gets_each_status_as_without_protection(
    generate_client, subtests, build, declared, variants
):
    AccountFactory(name="main")  # A view with preconditions changes an object.
    call = generate_client(*build())
    for variant, (name, (_, kinds)) in product(variants, declared.items()):
        for status, kind in product(STATUSES, kinds):
            with subtests.test(f"{variant}, declares {name}, answers {status} with {kind}"):
                before = call(f"plain_{name}", status, kind)
                for headers in ({}, {"idempotency_key": str(uuid4())}):
                    after = call(f"{variant}_{name}", status, kind, **headers)
                    assert (after.status_code, after.content, after.parsed) == (status, before.content, before.parsed)

    for name in ("nothing", "statuses", "optional"):
        with subtests.test(f"declares {name}, and the package refuses"):
            refused = reuse_key(call, f"protected_{name}")
            assert refused.status_code == 422
            assert json.loads(refused.content)["type"].endswith("key-reused")


def declare_only_problems(result, **kwargs):
    for operations in result["paths"].values():
        for operation in operations.values():
            for status, response in operation["responses"].items():
                content = response.get("content", {})
                if str(status) in ("409", "410", "503") and content.get("application/json") == {}:
                    del content["application/json"]
    return result


def build_drf_with_only_problems():
    hooks = ["drf_spectacular.hooks.postprocess_schema_enums", f"{__name__}.declare_only_problems"]
    with patched_settings({"POSTPROCESSING_HOOKS": hooks}):
        return build_drf()


def build_ninja_with_only_problems():
    class ShopAPI(NinjaAPI):
        def get_openapi_schema(self, **kwargs):
            return declare_only_problems(super().get_openapi_schema(**kwargs))

    return build_ninja(ShopAPI)


@pytest.mark.parametrize("build", [build_drf_with_only_problems, build_ninja_with_only_problems], ids=["drf", "ninja"])
def test_a_project_can_declare_the_problem_document_as_the_only_body(generate_client, monkeypatch, build):
    problem = {"type": "/problems#in-progress", "title": "In progress", "status": 409, "detail": "Try again."}
    monkeypatch.setitem(BODIES, "problem", (json.dumps(problem), "application/problem+json"))
    patterns, schema = build()
    responses = schema["paths"]["/protected_nothing"]["patch"]["responses"]
    only = [int(status) for status, each in responses.items() if [*each["content"]] == ["application/problem+json"]]
    assert sorted(only) == [409, 410, 503]

    call = generate_client(patterns, schema)
    assert call("protected_nothing", 409, "problem").parsed.title == "In progress"
    assert call("protected_bodies", 409).parsed.reason == "Sold out"
    with pytest.raises(json.JSONDecodeError):
        call("protected_nothing", 503, "html")
