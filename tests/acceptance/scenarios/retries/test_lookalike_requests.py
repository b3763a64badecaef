"""Requests that look alike, and are not the same."""

from types import SimpleNamespace
from typing import Any

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.urls import include, path, re_path
from rest_framework.negotiation import DefaultContentNegotiation
from rest_framework.response import Response
from rest_framework.versioning import NamespaceVersioning, QueryParameterVersioning, URLPathVersioning
from rest_framework.views import APIView

from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from tests.acceptance.scenarios.site import assert_replays, problem

pytestmark = pytest.mark.usefixtures("committed")


def charge():
    return "charged"


def refund():
    return "refunded"


@pytest.mark.parametrize(
    "options",
    [{"service": (charge, refund)}, {"word": ("ship", "cancel")}, {"word": ({"do": "ship"}, {"do": "cancel"})}],
    ids=["function", "text", "mapping"],
)
def test_one_class_with_other_arguments_of_as_view(site, options):
    class Act(IdempotencyMixin, APIView):
        service, word = staticmethod(charge), ""

        def post(self, request):
            return Response([type(self).service(), self.word])

    ((name, values),) = options.items()
    site.urlpatterns += [path(f"{number}/", Act.as_view(**{name: value})) for number, value in enumerate(values)]
    first = site.send(to="/0/")
    assert problem(site.send(to="/1/")) == "key-reused"
    assert_replays(site.send(to="/0/"), first)


class AlwaysJson(DefaultContentNegotiation):
    def select_renderer(self, request, renderers, format_suffix=None):
        return renderers[0], renderers[0].media_type


class AnyFormat(DefaultContentNegotiation):
    settings: Any = SimpleNamespace(URL_FORMAT_OVERRIDE=None)


@pytest.mark.parametrize("negotiation", [AlwaysJson, AnyFormat])
def test_a_format_by_which_the_view_does_not_choose_its_renderer(site, negotiation):
    class Export(IdempotencyMixin, APIView):
        content_negotiation_class = negotiation

        def post(self, request):
            return Response(request.query_params["format"], status=202)

    site.add(Export.as_view())
    assert site.send(to="/things/?format=csv").status_code == 202
    assert problem(site.send(to="/things/?format=pdf")) == "key-reused"


def test_a_country_is_no_language_even_if_a_cms_would_take_its_path(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    subscribe = idempotent_view(endpoint="subscribe")(lambda request: HttpResponse(request.path))
    site.urlpatterns += [path(f"{country}/subscribe/", subscribe) for country in ("fr", "de")]
    site.urlpatterns += i18n_patterns(re_path("", lambda request: HttpResponse()))
    assert site.send(to="/fr/subscribe/").status_code == 200
    assert problem(site.send(to="/de/subscribe/")) == "key-reused"


def test_a_suffix_by_which_the_view_does_not_choose_its_renderer(site):
    class Export(IdempotencyMixin, APIView):
        def get_format_suffix(self, **kwargs):
            return None

        def post(self, request, format):
            return Response(format, status=202)

    site.urlpatterns += [path("report.<format>", Export.as_view())]
    assert site.send(to="/report.csv").status_code == 202
    assert problem(site.send(to="/report.pdf")) == "key-reused"


@pytest.mark.parametrize(
    ("scheme", "to"),
    [
        (URLPathVersioning, "/packages/{}/publish/"),
        (QueryParameterVersioning, "/packages/?version={}"),
        (NamespaceVersioning, "/{}/packages/"),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
def test_a_version_of_something_else_than_the_api(site, scheme, to):
    """ALLOWED_VERSIONS says which are versions of the API, and is not set."""

    class Publish(IdempotencyMixin, APIView):
        versioning_class = scheme

        def post(self, request, version=None):
            return Response(status=201)

    view = Publish.as_view()
    bank = ([path("packages/", view)], "bank")
    site.urlpatterns += [path("packages/", view), path("packages/<str:version>/publish/", view)]
    site.urlpatterns += [path(f"{name}/", include(bank, name)) for name in ("one", "two")]
    assert site.send(to=to.format("one")).status_code == 201
    assert problem(site.send(to=to.format("two"))) == "key-reused"


def test_two_shops_one_of_which_has_the_number_of_the_default_version(site):
    class Versioning(URLPathVersioning):
        allowed_versions = default_version = "1"

    class Pay(IdempotencyMixin, APIView):
        versioning_class = Versioning

        def post(self, request):
            return Response(status=201)

    site.urlpatterns += [path("shop/pay/", Pay.as_view()), path("shop1/pay/", Pay.as_view())]
    assert site.send(to="/shop/pay/").status_code == 201
    assert problem(site.send(to="/shop1/pay/")) == "key-reused"


@pytest.mark.full
def test_two_shops_whose_numbers_have_the_digit_of_the_version(site):
    class Versioning(URLPathVersioning):
        allowed_versions = (1, 2)

    class Pay(IdempotencyMixin, APIView):
        versioning_class = Versioning

        def post(self, request, version):
            return Response(status=201)

    site.urlpatterns += [path(f"shop{shop}/v<int:version>/pay/", Pay.as_view()) for shop in (12, 21)]
    first = site.send(to="/shop12/v1/pay/")
    assert first.status_code == 201
    assert problem(site.send(to="/shop21/v1/pay/")) == "key-reused"
    assert_replays(site.send(to="/shop12/v1/pay/"), first)


def test_a_queryset_that_a_view_is_called_with_is_the_same_after_the_effect(site):
    @idempotent_view(endpoint="groups")
    def create(request, queryset):
        return HttpResponse(queryset.create(name="Night shift").name, status=201)

    def groups(request):
        """Makes the same queryset in each process, whose subquery has another address in memory."""
        return create(request, Group.objects.exclude(pk__in=Group.objects.filter(name="Day shift")))

    site.urlpatterns.append(path("groups/", groups))
    first = site.send(to="/groups/")
    assert first.status_code == 201
    assert_replays(site.send(to="/groups/"), first)
