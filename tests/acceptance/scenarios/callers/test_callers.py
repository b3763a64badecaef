"""A replay goes to the caller, and for the request, that the answer was made for."""

from itertools import product
from types import ModuleType, SimpleNamespace

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib.auth.models import User
from django.core.management import call_command
from django.http import Http404, HttpResponse
from django.test import RequestFactory
from django.urls import (
    LocalePrefixPattern,
    Resolver404,
    URLResolver,
    get_resolver,
    include,
    path,
    re_path,
    register_converter,
    resolve,
)
from django.urls.converters import IntConverter, StringConverter

from django_idempotency import FingerprintRules
from django_idempotency.http import idempotent_view, requests
from django_idempotency.scopes import GENERIC, by_credential
from tests.acceptance.scenarios.site import KEY, Handling, assert_replays, problem
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import function, viewset
from tests.support.sending.multipart import multipart

pytestmark = pytest.mark.usefixtures("committed")


class AccountConverter(IntConverter):
    def to_python(self, value):
        return User(username=value)


register_converter(AccountConverter, "account")


class TakesTenant:
    """Middleware that looks the tenant up, and spares the views an argument."""

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        try:
            resolve(request.path_info)
        except Resolver404:
            request.path = request.path_info = "/refund/"
        return self.get_response(request)

    def process_view(self, request, view, args, kwargs):
        request.tenant = kwargs.pop("tenant", None)


def with_unnamed_group(view):
    return re_path(r"^accounts/(\d+)/refund/$", view)


def with_unnamed_group_beside_a_named_one(view):
    return re_path(r"^accounts/(\d+)/(?P<verb>refund)/$", view)


def with_a_pattern_that_has_no_group(view):
    """As that of a proxy, which reads the path itself."""
    return re_path(r"^accounts/", view)


def below_a_tenant(view):
    return path("accounts/<int:tenant>/", include([path("refund/", view)]))


def below_a_namespace(view):
    """What the view may ask for."""
    refund = [path("refund/", view)]
    return path("accounts/", include([path(f"{name}/", include((refund, "bank"), name)) for name in "12"]))


def by_an_object(view):
    """One that is made of the URL, and has no number yet."""
    return path("accounts/<account:account>/refund/", view)


def by_an_argument_called_path(view):
    return path("accounts/<path:path>/refund/", view)


def through_a_decorator(view):
    return path("accounts/<int:account>/refund/", lambda request, account: view(request))


def behind_a_prefix(view):
    return path("refund/", view)


ROUTES = [
    with_unnamed_group,
    with_unnamed_group_beside_a_named_one,
    with_a_pattern_that_has_no_group,
    below_a_tenant,
    behind_a_prefix,
    below_a_namespace,
    by_an_object,
    by_an_argument_called_path,
    through_a_decorator,
]


def test_whatever_the_url_says_counts(site, settings, subtests):
    for way, route in product([viewset, function], ROUTES):
        with subtests.test(way=way, route=route):
            settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.TakesTenant"]
            settings.FORCE_SCRIPT_NAME = "/api"
            handler = Handling(answers())
            view = way(handler, {}, route.__name__)
            # Handlers here take what is named alone.
            site.urlpatterns[:] = [route(lambda request, *args, view=view, **kwargs: view(request, **kwargs))]
            first = site.send(to="/accounts/1/refund/")
            assert problem(site.send(to="/accounts/2/refund/")) == "key-reused"
            assert_replays(site.send(to="/accounts/1/refund/"), first)
            assert handler.entered == 1


@pytest.mark.wide
def test_a_positional_argument_counts_although_the_path_is_the_same(site):
    """A decorator may look up the account that "me" stands for."""
    accounts = ["1", "2"]
    view = viewset(None, {}, create=lambda self, request, account: HttpResponse(account, status=201))
    site.add(lambda request: view(request, accounts.pop(0)))
    assert site.send().status_code == 201
    assert problem(site.send()) == "key-reused"


def test_a_country_in_the_path_is_no_language(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    view = function(Handling(answers()), {})
    site.urlpatterns += [path("de/refund/", view), path("fr/refund/", view), *i18n_patterns(path("about/", view))]
    assert site.send(to="/de/refund/").status_code == 201
    assert problem(site.send(to="/fr/refund/")) == "key-reused"


def test_a_country_in_the_prefix_of_a_language_is_no_language(site):
    country = ["ca"]

    class WithCountry(LocalePrefixPattern):
        language_prefix = property(lambda self: f"{country[0]}/en/")

    site.urlpatterns.append(URLResolver(WithCountry(), [path("refund/", function(Handling(answers()), {}))]))
    assert site.send(to="/ca/en/refund/").status_code == 201
    country[0] = "us"
    assert problem(site.send(to="/us/en/refund/")) == "key-reused"


def test_a_view_that_another_one_calls_counts_by_its_path(site):
    """As a batch of requests does: Django has resolved none of them."""
    handler = Handling(answers())
    view = function(handler, {"scope": lambda request: "batch"})
    first, other, again = (view(RequestFactory().post(to, headers={KEY: "a-key"})) for to in ("/a/", "/b/", "/a/"))
    assert (other.status_code, again.content) == (422, first.content)
    assert handler.entered == 1


def test_a_host_is_the_one_that_the_client_asked(site, settings):
    settings.ALLOWED_HOSTS, settings.USE_X_FORWARDED_HOST = ["*"], True
    site.add(viewset(Handling(answers()), {"fingerprint": FingerprintRules(headers=["Host"])}))
    assert site.send(headers={"X-Forwarded-Host": "acme.example"}).status_code == 201
    assert problem(site.send(headers={"X-Forwarded-Host": "globex.example"})) == "key-reused"


@pytest.mark.full
def test_two_sites_may_share_a_database(site, settings):
    """Each has servers of its own, as django.contrib.sites suggests."""
    site.add(viewset(Handling(answers()), {}))
    settings.SITE_ID = 1
    first = site.send()
    settings.SITE_ID = 2
    assert problem(site.send()) == "key-reused"
    settings.SITE_ID = 1
    assert_replays(site.send(), first)


@pytest.mark.full
def test_users_of_two_tenants_may_have_the_same_id_and_a_scope_without_the_tenant(site, monkeypatch):
    site.add(viewset(Handling(answers()), {"scope": lambda request: f"user:{request.user.pk}"}))
    monkeypatch.setattr(requests, "schema_of_tenant", lambda: "acme")
    first = site.send()
    assert_replays(site.send(), first)
    monkeypatch.setattr(requests, "schema_of_tenant", lambda: "globex")
    assert problem(site.send()) == "key-reused"


@pytest.mark.full
def test_users_of_two_tenants_may_have_the_same_id_in_two_databases(site, settings):
    def use(alias):
        settings.DATABASE_ROUTERS = [SimpleNamespace(db_for_write=lambda model, **_: alias if model is User else None)]

    site.add(viewset(Handling(answers()), {}))
    first = site.send()
    use("acme")
    assert problem(site.send()) == "key-reused"
    use(None)
    assert_replays(site.send(), first)


def urls_by_host(get_response):
    """Middleware that gives each host a URLconf: a module, with the patterns of the site."""

    def middleware(request):
        patterns = get_resolver().url_patterns
        request.urlconf = ModuleType(f"urls_of_{request.headers['X-Host']}")
        request.urlconf.urlpatterns = patterns
        return get_response(request)

    return middleware


def test_a_host_may_have_a_module_of_urls(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.urls_by_host"]
    site.add(viewset(Handling(answers()), {}))
    first = site.send(headers={"X-Host": "acme"})
    assert_replays(site.send(headers={"X-Host": "acme"}), first)
    assert problem(site.send(headers={"X-Host": "globex"})) == "key-reused"


class Guest:
    """Stands for all strangers."""

    pk, is_authenticated = "guest", True


def by_client(request):
    return f"client:{request.headers.get('X-Client')}"


def test_strangers_share_no_keys_if_the_project_has_a_user_for_them(site, settings, subtests):
    for scope in [*GENERIC, by_client]:
        with subtests.test(scope=scope):
            settings.IDEMPOTENCY = {"SCOPE": scope}
            settings.REST_FRAMEWORK = {"UNAUTHENTICATED_USER": f"{__name__}.Guest"}
            site.add(viewset(Handling(answers()), {}))
            assert problem(site.send(user=None)) == "anonymous-scope"
            assert site.send(user="ann").status_code == 201


def test_a_user_that_the_view_has_set_is_not_replaced(site, settings, subtests):
    """The REST framework would authenticate if anybody asked for the credential. So that is unknown."""
    for scope, status in [(None, 201), (by_credential, 403)]:
        with subtests.test(scope=scope, status=status):
            settings.REST_FRAMEWORK = {"UNAUTHENTICATED_USER": f"{__name__}.Guest"}

            def find_user(view, request):
                request.user = User(pk=700, username="carol")

            handler = Handling(answers())
            site.begin_again()
            site.add(viewset(handler, {"scope": scope}, authentication_classes=(), perform_authentication=find_user))
            assert site.send().status_code == status
            assert [call.request.user.username for call in handler.calls] == ["carol"] * (status == 201)


def test_an_api_key_that_a_permission_sets_counts_if_the_authentication_is_lazy(site):
    def find_key(view, request):
        request.auth = request.headers["X-Key"]

    lazy = {"perform_authentication": lambda view, request: None, "check_permissions": find_key}
    handler = Handling(answers())
    site.add(viewset(handler, {"scope": by_credential}, **lazy))
    for partner in ("one", "another", "one"):
        site.send(headers={"X-Key": partner})
    assert handler.entered == 2


class Subscriber(Guest):
    pk = "700"


def test_a_user_that_a_permission_sets_is_no_stranger(site, settings):
    settings.REST_FRAMEWORK = {"UNAUTHENTICATED_USER": f"{__name__}.Guest"}

    def find_user(view, request):
        request.user = Subscriber()

    site.add(viewset(Handling(answers()), {}, check_permissions=find_user))
    assert site.send(user=None).status_code == 201


@pytest.mark.full
@pytest.mark.parametrize("scope", ["client:{client}", "client_{client}", "client:{empty}", "user:{user}"])
def test_strangers_share_no_keys_if_the_scope_finds_no_name_for_them(site, scope):
    def by_name(request):
        return scope.format(client=request.headers.get("X-Client"), empty="", user=request.user)

    site.begin_again()
    site.add(function(Handling(answers()), {"scope": by_name}))
    assert problem(site.send(user=None)) == "anonymous-scope"
    assert site.send(user="ann").status_code == 201, "users are told apart by the fingerprint"


def test_a_new_user_with_the_id_of_a_deleted_one_gets_no_answer_that_the_deletion_has_dropped(site):
    """By the line that the documentation gives."""
    handler = Handling(answers())
    site.add(viewset(handler, {}))
    assert site.send().status_code == 201
    ann = User.objects.get(username="ann")
    call_command("idempotency", "forget", "--scope", f"auth.user:{ann.pk}/*")
    User.objects.filter(pk=ann.pk).delete()
    User.objects.create(pk=ann.pk, username="ben")
    # The session of the client has the id alone.
    assert problem(site.send()) == "response-not-stored"
    assert handler.entered == 1


def test_a_converter_of_another_url_may_raise_http404(site):
    class Shop(StringConverter):
        def to_python(self, value):
            raise Http404

    of_shop = path("<shop>/", lambda request, shop: None)
    of_shop.pattern.converters = {"shop": Shop()}
    site.add(function(Handling(answers()), {}))
    site.urlpatterns += i18n_patterns(of_shop, prefix_default_language=False)
    assert site.send().status_code == 201


def test_a_scope_may_read_a_form_whose_bytes_the_view_reads(site):
    site.add(
        idempotent_view(endpoint="pay", scope=lambda request: request.POST["shop"])(lambda r: HttpResponse(r.body))
    )
    body, content_type = multipart([("shop", "acme")], [])
    assert site.send(body=body, content_type=content_type).content == body


def test_rows_that_the_view_will_lock_can_be_an_argument(site):
    view = function(Handling(answers()), {})

    def with_own_rows(request):
        return view(request, rows=User.objects.filter(username=request.headers["X-Owner"]).select_for_update())

    site.add(with_own_rows)
    assert [site.send(headers={"X-Owner": owner}).status_code for owner in ("ann", "bob")] == [201, 422]
