"""The schemas of drf-spectacular and Django Ninja show the contract of protected endpoints, and of no others."""

import os
import re
import subprocess
import sys
from copy import deepcopy
from datetime import timedelta
from typing import Any

import pytest
from django.urls import path
from drf_spectacular.drainage import GENERATOR_STATS
from drf_spectacular.extensions import OpenApiViewExtension
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.openapi import AutoSchema
from drf_spectacular.settings import spectacular_settings
from drf_spectacular.utils import OpenApiResponse, extend_schema, extend_schema_view
from drf_spectacular.validation import validate_schema
from ninja import Field, Header, NinjaAPI, Router, Schema
from rest_framework.decorators import action, api_view
from rest_framework.serializers import CharField, Serializer
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSet

from django_idempotency import FingerprintRules, IdempotencyPolicy
from django_idempotency.conf import current
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http.openapi import with_contract, with_preconditions
from django_idempotency.ninja import idempotent as idempotent_operation
from django_idempotency.urls import protect

KEY = "Idempotency-Key"


class Order(Serializer[Any]):
    name = CharField()


class ProjectSchema(AutoSchema):
    """What a project may have of its own."""

    def get_tags(self):
        return ["ours"]


class TaggedSchema(AutoSchema):
    def __init__(self, tag):
        super().__init__()
        self.get_tags = lambda: [tag]


described = extend_schema(request=Order, responses={201: Order, 400: Order, 402: Order, 403: Order})


def handle(name="post"):
    def handler(self, request):
        """The project's own words."""

    handler.__name__ = handler.__qualname__ = name
    return handler


def view(*bases, **members):
    members = {"serializer_class": Order, "post": handle(), "get": handle("get")} | members
    return type("Orders", bases or (IdempotencyMixin, APIView), {"__module__": __name__, **members})


def api_function(request):
    """The project's own words."""


def subclass_of_a_routed_view():
    base = described(view(post=described(handle())))
    subclass = extend_schema_view(post=described)(type("NewOrders", (base,), {}))
    base.as_view()
    return subclass


def subclass_that_is_routed_first():
    base = described(view(post=described(handle())))
    routed = type("PartnerOrders", (base,), {"schema": ProjectSchema()}).as_view()
    base.as_view()
    return routed


PROTECTED = {
    "as it is": lambda: view().as_view(),
    "with a schema class of its own": lambda: view(schema=ProjectSchema()).as_view(),
    "with one that takes an argument": lambda: view(schema=TaggedSchema("ours")).as_view(),
    "with one that as_view() gets": lambda: view().as_view(schema=ProjectSchema()),
    "with one in a base class": lambda: view(IdempotencyMixin, view(APIView, schema=ProjectSchema())).as_view(),
    "described": lambda: view(post=described(handle())).as_view(),
    "described with a schema class of its own": lambda: view(
        post=described(handle()), schema=ProjectSchema()
    ).as_view(),
    "described as a class": lambda: described(view()).as_view(),
    "described as a class, and its handler too": lambda: described(view(post=described(handle()))).as_view(),
    "described after its base class": lambda: subclass_of_a_routed_view().as_view(),
    "with a schema class of its own, and routed before its base class": subclass_that_is_routed_first,
    "of a viewset": lambda: view(IdempotencyMixin, ViewSet, create=handle("create"), list=handle("list")).as_view(
        {"post": "create", "get": "list"}
    ),
    "of an action": lambda: view(
        IdempotencyMixin,
        ViewSet,
        idempotency_policy=None,
        go=action(detail=False, methods=["post"])(idempotent(described(handle("go")))),
        list=handle("list"),
    ).as_view({"post": "go", "get": "list"}),
    "of an action with the schema class of its view": lambda: view(
        IdempotencyMixin,
        ViewSet,
        schema=ProjectSchema(),
        go=action(detail=False, methods=["post"], schema=ProjectSchema())(handle("go")),
        list=handle("list"),
    ).as_view({"post": "go", "get": "list"}),
    "of a function": lambda: idempotent(described(api_view(["GET", "POST"])(api_function))),
    "of a function, described above": lambda: described(idempotent(api_view(["GET", "POST"])(api_function))),
}

UNPROTECTED = {
    "without the mixin": lambda: view(APIView).as_view(),
    "without a policy": lambda: view(idempotency_policy=None).as_view(),
    "another method": lambda: view(idempotency_policy=IdempotencyPolicy(methods=["PATCH"])).as_view(),
}


@pytest.fixture
def generate(settings):
    """Return the operations at the URL of a view. The whole schema is valid."""
    settings.REST_FRAMEWORK = settings.REST_FRAMEWORK | {"DEFAULT_SCHEMA_CLASS": "drf_spectacular.openapi.AutoSchema"}

    def generate(make):
        GENERATOR_STATS.reset()
        schema = SchemaGenerator(patterns=[path("orders/", make())]).get_schema(public=True)
        validate_schema(schema)
        return schema["paths"]["/orders/"]

    return generate


def keys_of(operation):
    return [each for each in operation.get("parameters", []) if each["name"] == KEY]


def described_by_an_extension():
    class Extension(OpenApiViewExtension):
        target_class = view(APIView)

        def view_replacement(self):
            return view(self.target_class, post=described(handle()))

    return Extension.target_class.as_view()


@pytest.mark.parametrize(
    "make",
    [
        lambda: described(view(APIView, schema=ProjectSchema(), __doc__="All orders.")).as_view(),
        lambda: view(ViewSet, create=described(handle("create"))).as_view({"post": "create"}),
        lambda: described(api_view(["POST"])(api_function)),
        described_by_an_extension,
    ],
    ids=["class", "viewset", "function", "extension"],
)
def test_protect_adds_only_the_contract_to_the_schema(generate, make):
    before = generate(make)
    after = generate(lambda: protect([path("", make())], mode="atomic")[0].callback)
    policy, problem = current().resolve(IdempotencyPolicy()), {"$ref": "#/components/schemas/IdempotencyProblem"}
    assert "402" in before["post"]["responses"]
    assert after == before | {"post": with_contract(before["post"], policy, problem)}


def test_protected_views_show_the_contract(generate, subtests):
    for name, make in PROTECTED.items():
        with subtests.test(name):
            operations = generate(make)
            (key,) = keys_of(operations["post"])
            assert operations["post"]["tags"] == ["ours" if "with" in name else "orders"]
            assert (key["in"], key["required"], key["schema"]["maxLength"]) == ("header", True, 255)
            assert "example" not in str(key)
            responses = operations["post"]["responses"]
            for status in ("400", "409", "422", "503"):
                problem = responses[status]["content"]["application/problem+json"]["schema"]
                assert problem == {"$ref": "#/components/schemas/IdempotencyProblem"}
            assert "application/json" in responses["400"]["content"], "what the view says of invalid input"
            assert "Retry-After" in responses["409"]["headers"]
            assert "Retry-After" not in responses["422"].get("headers", {})
            assert operations["post"]["description"] == "The project's own words."
            assert keys_of(operations["get"]) == []
            assert "409" not in operations["get"]["responses"]


def test_unprotected_views_do_not_document_the_header(generate, subtests):
    for name, make in UNPROTECTED.items():
        with subtests.test(name):
            operation = generate(make)["post"]
            assert keys_of(operation) == []
            assert "409" not in operation["responses"]


def test_no_view_documents_the_header_while_keys_are_only_observed(generate, settings):
    """A gateway that validates requests by the schema would refuse clients without a key."""
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    assert generate(PROTECTED["as it is"]) == generate(UNPROTECTED["without the mixin"])

    api = NinjaAPI()

    @api.post("/pay")
    @idempotent_operation(endpoint="pay")
    def pay(request): ...

    assert keys_of(api.get_openapi_schema(path_prefix="")["paths"]["/pay"]["post"]) == []


def test_what_the_project_describes_stays(generate):
    responses = generate(PROTECTED["described"])["post"]["responses"]
    assert set(responses["400"]["content"]) == {"application/json", "application/problem+json"}
    # Of these, retries get the recorded response.
    assert {status for status in responses if "Idempotent-Replayed" in responses[status].get("headers", {})} == {
        "201",
        "402",
    }


def test_responses_that_the_project_describes_for_a_range_or_by_default_stay(generate):
    general = extend_schema(responses={201: Order, "4XX": Order, "default": Order})
    responses = generate(lambda: view(post=general(handle())).as_view())["post"]["responses"]
    assert set(responses["4XX"]["content"]) == {"application/json"}
    for status in ("400", "503"):
        assert responses[status]["content"]["application/json"] == responses["201"]["content"]["application/json"]


def test_each_status_has_a_copy_of_that():
    """A hook that puts each body into an envelope would wrap a shared one several times."""
    responses = {"4XX": {"content": {"application/json": {"schema": {}}}}}
    responses = with_contract({"responses": responses}, current().resolve(IdempotencyPolicy()), {})["responses"]
    assert responses["400"]["content"]["application/json"] is not responses["4XX"]["content"]["application/json"]
    assert responses["409"]["headers"]["Retry-After"] is not responses["503"]["headers"]["Retry-After"]


def test_a_description_may_have_values_that_cannot_be_copied(generate):
    currencies = {"EUR": "Euro"}.keys()
    described = extend_schema(request=Order, responses={201: {"type": "string", "enum": currencies}})
    patterns = [path("orders/", view(post=described(handle())).as_view())]
    (key,) = keys_of(SchemaGenerator(patterns=patterns).get_schema(public=True)["paths"]["/orders/"]["post"])
    assert key["required"]


def test_a_description_that_operations_share_is_not_changed(generate):
    declared = {200: {"description": "Done"}, 400: {"description": "No"}, 409: {"$ref": "#/paths"}}
    shared = {"operationId": "order", "responses": declared}
    before = deepcopy(shared)
    patterns = [path("orders/", view(post=extend_schema(operation=shared)(handle())).as_view())]
    responses = SchemaGenerator(patterns=patterns).get_schema(public=True)["paths"]["/orders/"]["post"]["responses"]
    assert shared == before
    assert "application/problem+json" in responses[400]["content"]
    assert ("400" in responses, responses[409]) == (False, {"$ref": "#/paths"})


def test_a_generated_client_asks_for_a_type_that_the_view_can_render(generate):
    """It takes the first one."""
    bare = extend_schema(responses={204: None, 400: OpenApiResponse(description="It has been shipped.")})
    responses = generate(lambda: view(post=bare(handle())).as_view())["post"]["responses"]
    assert next(iter(responses["400"]["content"].items())) == ("application/json", {})


def test_a_hook_of_the_project_can_read_the_schema_of_each_media_type(generate, monkeypatch):
    found = []

    def hook(result, **kwargs):
        content = result["paths"]["/orders/"]["post"]["responses"]["409"]["content"]
        found.extend(each["schema"] for each in content.values())
        return result

    monkeypatch.setattr(spectacular_settings, "POSTPROCESSING_HOOKS", [hook])
    responses = generate(PROTECTED["as it is"])["post"]["responses"]
    assert found == [{}, {"$ref": "#/components/schemas/IdempotencyProblem"}]
    assert responses["409"]["content"]["application/json"] == {}


def test_added_statuses_keep_the_reference_that_the_project_gives_for_their_range():
    error = {"$ref": "#/components/responses/Error"}
    operation = with_preconditions({"responses": {"4XX": error}}, "PATCH", required=True, creates=False)
    responses = with_contract(operation, current().resolve(IdempotencyPolicy()), {})["responses"]
    assert [responses[status] for status in ("409", "412", "428")] == [error] * 3


@pytest.mark.parametrize(
    ("policy", "says"),
    [
        ({}, "belongs to the authenticated caller and this endpoint"),
        ({"scope": len}, "belongs to the caller and this endpoint"),
        ({"retention": timedelta(hours=36)}, "kept for 36 hours"),
        ({"retention": timedelta(days=7)}, "kept for 7 days"),
        ({}, "must repeat the URL and the body."),
        ({"fingerprint": FingerprintRules(exclude=["sent_at"])}, "the body, apart from these fields: sent_at."),
        (
            {"fingerprint": FingerprintRules(include=["amount"], headers=["X-Shop"])},
            "the URL and the header x-shop and these fields of the body: amount.",
        ),
    ],
)
def test_the_key_is_described_by_the_policy(generate, policy, says):
    (key,) = keys_of(generate(lambda: view(idempotency_policy=IdempotencyPolicy(**policy)).as_view())["post"])
    assert says in key["description"]


def test_a_view_that_is_no_viewset_may_have_an_attribute_named_action(generate):
    assert keys_of(generate(lambda: view(action="approve").as_view())["post"])


def test_the_schema_allows_a_key_with_quotes_and_without(generate):
    (key,) = keys_of(generate(lambda: view().as_view())["post"])
    allowed = [each for each in ("a-1", '"a-1"', '"a-1', "a,1") if re.search(key["schema"]["pattern"], each)]
    assert allowed == ["a-1", '"a-1"']


def test_an_optional_key(generate):
    operation = generate(lambda: view(idempotency_policy=IdempotencyPolicy(required=False)).as_view())["post"]
    assert keys_of(operation)[0]["required"] is False
    assert "missing-key" not in operation["responses"]["400"]["description"]


def test_a_policy_that_needs_a_request_is_reported(generate, capsys):
    def get_idempotency_policy(self):
        return IdempotencyPolicy(required=self.request.user.email.endswith("@example.com"))

    operation = generate(lambda: view(get_idempotency_policy=get_idempotency_policy).as_view())["post"]
    assert keys_of(operation) == []
    assert "swagger_fake_view" in capsys.readouterr().err


def test_the_schema_of_the_example_project_is_valid():
    command = [sys.executable, "-m", "django", "spectacular", "--validate"]
    settings = {
        "DJANGO_SETTINGS_MODULE": "tests.packages.extras.openapi.openapi_settings",
        "DATABASE_URL": "sqlite://:memory:",
    }
    done = subprocess.run(command, env=os.environ | settings, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.count(f"name: {KEY}")) == (0, 10), done.stderr


class OwnHeaders(Schema):
    key: str = Field(alias="Idempotency-Key")


def test_an_operation_of_ninja_may_declare_the_header_itself():
    api = NinjaAPI()

    @api.post("/pay", openapi_extra={"parameters": [{"$ref": "#/components/parameters/Shop"}]})
    @idempotent_operation(endpoint="pay")
    def pay(request, amount: int, key: str = Header(alias=KEY)): ...  # type: ignore[type-arg]

    @api.post("/refund", openapi_extra={"parameters": [{"in": "header", "name": "Account"}]})
    @idempotent_operation(endpoint="refund")
    def refund(request, headers: Header[OwnHeaders], account: int): ...

    paths = api.get_openapi_schema(path_prefix="")["paths"]
    assert [each.get("name") for each in paths["/pay"]["post"]["parameters"]] == ["amount", KEY, None]
    assert [each["name"] for each in paths["/refund"]["post"]["parameters"]] == [KEY, "account", "Account"]


def test_the_schema_of_ninja():
    api, router = NinjaAPI(), Router()

    @router.post("/pay", response={201: dict, 400: dict}, openapi_extra={"responses": {400: {"description": "No"}}})
    @idempotent_operation(endpoint="pay")
    def pay(request):
        """The project's own words."""

    @router.get("/pay")
    def read(request): ...

    api.add_router("/live", router)
    api.add_router("/test", router, url_name_prefix="test")
    paths = api.get_openapi_schema(path_prefix="")["paths"]
    assert paths["/live/pay"] == paths["/test/pay"]
    operation = paths["/live/pay"]["post"]
    assert keys_of(paths["/live/pay"]["get"]) == []
    assert len(keys_of(operation)) == 1
    assert operation["description"] == "The project's own words."
    responses = operation["responses"]
    assert set(responses) == {201, 400, 409, 410, 422, 503}
    assert set(responses[400]["content"]) == {"application/json", "application/problem+json"}
    assert responses[400]["description"] == "No"
    assert [status for status in responses if "Idempotent-Replayed" in responses[status].get("headers", {})] == [201]


@pytest.mark.usefixtures("generate")
def test_describing_a_view_does_not_change_which_handler_runs():
    base = described(view(APIView, post=described(handle())))
    orders, limited = type("Orders", (IdempotencyMixin, base), {}), type("Limited", (base,), {"post": handle()})
    orders.as_view()
    assert type("TrialOrders", (orders, limited), {}).post is limited.post


@pytest.mark.usefixtures("generate")
def test_a_later_base_class_can_hide_a_subclass_of_a_routed_view():
    orders = view()
    internal = type("InternalOrders", (orders, view(APIView, schema=None)), {})
    patterns = [path("orders/", orders.as_view()), path("internal/", internal.as_view())]
    assert [*SchemaGenerator(patterns=patterns).get_schema(public=True)["paths"]] == ["/orders/"]


def test_two_views_do_not_share_a_schema():
    """Two threads may describe the API at the same time."""

    class Pay(IdempotencyMixin, APIView):
        post = handle()

    Pay.schema = AutoSchema()
    Pay.as_view()
    views = [Pay(), Pay()]
    schemas = [each.schema for each in views]
    assert [each.view for each in schemas] == views
    assert [each.schema for each in views] == schemas, "a view may ask its schema which method it describes"


@pytest.mark.parametrize("mode", ["atomic", "leased", "at_most_once"])
def test_only_a_view_that_runs_at_most_once_is_described_as_interrupted(generate, mode):
    operation = generate(view(idempotency_policy=IdempotencyPolicy(mode=mode)).as_view)["post"]
    responses, is_interrupted = operation["responses"], mode == "at_most_once"
    listed = re.findall(r"- `(.*)`", "\n".join(each["description"] for each in responses.values()))
    (key,) = (each for each in operation["parameters"] if each["name"] == KEY)
    assert ("500" in responses, "interrupted" in listed, "interrupted" in key["description"]) == (is_interrupted,) * 3
    assert {"held", "lease-lost", "transaction-conflict"}.isdisjoint(listed) is is_interrupted
    assert "broken-transaction" not in listed
    assert "headers" not in responses.get("500", {})
