"""The guide to GraphQL, through the views of Strawberry and Graphene."""

from types import SimpleNamespace

import graphene
import pytest
import strawberry
from django.core.exceptions import ImproperlyConfigured
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from graphene_django.views import GraphQLView as GrapheneView
from strawberry.django.views import AsyncGraphQLView, GraphQLView

from django_idempotency.awaiting import acall
from django_idempotency.http import idempotent_view
from django_idempotency.urls import protect
from tests.acceptance.scenarios.site import effect, rows
from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]


def create(item):
    order = effect(item)
    if item == "sold out":
        raise ValueError("Sold out.")
    return order


@strawberry.type
class Query:
    name: str


class GrapheneQuery(graphene.ObjectType):
    name = graphene.String()


def strawberry_view(order_once):
    @strawberry.type
    class Mutation:
        @strawberry.mutation
        def place_order(self, info: strawberry.Info, key: str, item: str) -> strawberry.ID:
            return order_once(info.context.request, key, item)

    return GraphQLView.as_view(schema=strawberry.Schema(Query, Mutation))


def async_strawberry_view(order_once):
    @strawberry.type
    class Mutation:
        @strawberry.mutation
        async def place_order(self, info: strawberry.Info, key: str, item: str) -> strawberry.ID:
            return await acall(order_once, info.context.request, key, item)

    return AsyncGraphQLView.as_view(schema=strawberry.Schema(Query, Mutation))


def graphene_view(order_once):
    class Mutation(graphene.ObjectType):
        place_order = graphene.ID(key=graphene.String(required=True), item=graphene.String(required=True))

        def resolve_place_order(self, info, key, item):
            return order_once(info.context, key, item)

    return GrapheneView.as_view(schema=graphene.Schema(GrapheneQuery, Mutation))


@pytest.fixture(params=[strawberry_view, async_strawberry_view, graphene_view])
def view(request):
    model = SimpleNamespace(objects=SimpleNamespace(create=create))
    return request.param(run_recipe("frameworks.md", "def order_once", Order=model).order_once)


@pytest.fixture(params=[False, True], ids=["autocommit", "ATOMIC_REQUESTS"])
def order(request, site, view, in_atomic_requests):
    in_atomic_requests(request.param and view.view_class is not AsyncGraphQLView)  # Django refuses that.
    site.add(view)
    query = "mutation ($key: String!, $item: String!) { placeOrder(key: $key, item: $item) }"

    def send(item="book", key="k", user="ann"):
        return site.send(None, {"query": query, "variables": {"key": key, "item": item}}, user=user).json()

    return send


def test_a_repeated_mutation_makes_one_order_for_each_user(order):
    assert order() == order() != order(user="ben")
    assert order("pen")["errors"][0]["extensions"] == {"code": "key-reused", "retryAfter": None}
    assert rows() == 2


def test_a_mutation_that_fails_writes_nothing_and_leaves_its_key_free(order):
    assert order(user=None)["errors"][0]["message"] == "Please log in."
    assert order("sold out")["errors"][0]["message"] == "Sold out."
    assert "key" in order(key="")["errors"][0]["message"]
    assert rows() == 0
    assert order()["data"]["placeOrder"]


def test_the_refusal_of_a_graphql_view_names_the_way_out(view):
    with pytest.raises(TypeError, match="protect the functions that it calls by once"):
        idempotent_view(view)


@pytest.mark.parametrize("is_decorated", [False, True])
def test_protect_names_the_guide_and_advises_no_mixin(view, is_decorated):
    with pytest.raises(ImproperlyConfigured, match="Django Ninja, GraphQL and async views") as refused:
        protect([path("graphql/", csrf_exempt(view) if is_decorated else view)], mode="atomic")
    assert "IdempotencyMixin" not in str(refused.value)
