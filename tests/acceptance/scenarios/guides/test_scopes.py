"""The scopes of the guides and the docstrings: a retry is the same caller, and nobody else is."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from django.contrib.auth.models import User
from django.db.models.signals import pre_delete
from django.http import HttpResponse
from rest_framework.response import Response
from rest_framework.viewsets import ViewSet

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.scopes import by_credential, by_user, name_user
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import viewset
from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]


def create(self, request):
    return Response({"transfer": str(effect().pk)}, status=201)


def serve(site, cls, **members):
    """Give a class of the guide a handler, and add it to the site."""
    site.add(type(cls.__name__, (cls,), {"create": create, **members}).as_view({"post": "create"}))


def authenticating(find):
    """Return the members of a view whose callers ``find(request)`` returns, as a user and a credential."""
    authentication = type("Authentication", (), {"authenticate": staticmethod(find)})
    return {"authentication_classes": [authentication], "permission_classes": []}


def assert_callers(site, first, same, *others):
    """Send one key with each of these headers. Only ``same`` gets the response of ``first``."""
    response = site.send(headers=first)
    assert_replays(site.send(headers=same), response)
    assert [site.send(headers=other).status_code for other in others] == [201] * len(others)
    assert rows() == 1 + len(others)


def test_the_subject_of_a_token_is_a_caller(site):
    def find(request):
        subject, _, issued_at = request.headers.get("Token", "").partition("@")
        return (None, {"sub": subject, "iat": issued_at}) if subject else None

    serve(site, run_recipe("scopes.md", "def by_client").OrderViewSet, **authenticating(find))
    assert_callers(site, {"Token": "shop@1"}, {"Token": "shop@2"}, {"Token": "bank@1"})
    assert problem(site.send()) == "anonymous-scope"


def test_each_api_key_of_a_user_is_a_caller(site, settings):
    settings.IDEMPOTENCY = {"SCOPE": by_credential}
    partners = User.objects.create(username="partners")
    site.add(viewset(Handling(answers()), {}, **authenticating(lambda request: (partners, request.headers["Token"]))))
    assert_callers(site, {"Token": "sk_live"}, {"Token": "sk_live"}, {"Token": "sk_test"})
    assert not IdempotencyKey.objects.filter(scope__contains="sk_").exists()


def by_application(request):
    # Plain Django views have no request.auth. They need the OAuth2ExtraTokenMiddleware, which sets the second one.
    token = getattr(request, "auth", None) or getattr(request, "access_token", None)
    if hasattr(token, "is_expired") and token.is_expired():  # That middleware does not check expiry.
        return None
    field = next((name for name in ("application_id", "client_id") if hasattr(token, name)), None)
    if field is None or hasattr(token, "is_authenticated"):  # With a session, Django Ninja's auth is the user.
        return by_user(request)
    application = getattr(token, field)
    if application is None:  # Another server issued the token, so its application is unknown.
        return None
    user = name_user(token.user) if token.user else ""
    return f"{user}/application:{application}"


@pytest.mark.parametrize("field", ["application_id", "client_id"], ids=["django-oauth-toolkit", "django-allauth"])
def test_each_application_is_a_caller_for_each_of_its_users(site, settings, field):
    settings.IDEMPOTENCY = {"SCOPE": by_application}
    users = {name: User.objects.create(username=name) for name in ("ben", "eve")}

    def find(request):
        user, said = users.get(request.headers.get("User")), request.headers
        token = {field: said.get("App"), "user": user, "is_expired": lambda: "Expired" in said}
        return user, SimpleNamespace(**token)

    site.add(viewset(Handling(answers()), {}, **authenticating(find)))
    ben = {"App": "1", "User": "ben"}
    assert_callers(site, ben, ben, ben | {"App": "2"}, ben | {"User": "eve"}, {"App": "1"}, {"App": "2"})
    for refused in (ben | {"Expired": "yes"}, {"User": "ben"}):
        assert problem(site.send(headers=refused)) == "anonymous-scope"


@pytest.mark.wide
def test_a_user_who_belongs_to_a_client_is_not_taken_for_a_token(site, settings, monkeypatch):
    settings.IDEMPOTENCY = {"SCOPE": by_application}
    monkeypatch.setattr(User, "client_id", 1, raising=False)
    users = {name: User.objects.create(username=name) for name in ("ben", "eve")}
    # As with the session authentication of Django Ninja, request.auth is the user.
    site.add(viewset(Handling(answers()), {}, **authenticating(lambda request: (users[request.headers["User"]],) * 2)))
    assert_callers(site, {"User": "ben"}, {"User": "ben"}, {"User": "eve"})


def test_a_user_is_another_caller_in_another_tenant(site, settings):
    settings.IDEMPOTENCY = run_recipe("tenants.md", "def by_tenant_and_user").IDEMPOTENCY
    protected = viewset(Handling(answers()), {}, permission_classes=[])

    def in_tenant(request):
        request.tenant = SimpleNamespace(pk=request.headers["Tenant"])
        return protected(request)

    site.add(in_tenant)
    assert_callers(site, {"Tenant": "1"}, {"Tenant": "1"}, {"Tenant": "2"})
    assert problem(site.send(user=None, headers={"Tenant": "1"})) == "anonymous-scope"


def test_a_key_is_replayed_at_another_name_of_the_site(site, settings):
    settings.IDEMPOTENCY = run_recipe("tenants.md", "FINGERPRINT_IGNORES").IDEMPOTENCY
    settings.ALLOWED_HOSTS = [".example"]
    site.add(viewset(Handling(answers()), {}))
    assert_callers(site, {"Host": "acme.example"}, {"Host": "www.acme.example"})


def test_a_retry_is_refused_after_its_user_has_changed_the_workspace(site, monkeypatch):
    monkeypatch.setattr(User, "workspace_id", 1, raising=False)
    serve(site, type("Things", (run_recipe("tenants.md", "class InWorkspace").InWorkspace, ViewSet), {}))
    assert_callers(site, {}, {})
    User.workspace_id = 2
    assert problem(site.send()) == "key-reused"


class InvoiceViewSet(IdempotencyMixin, ViewSet):
    def get_idempotency_scope(self, request, policy):
        company = request.user.company_id
        return f"company:{company}" if company else super().get_idempotency_scope(request, policy)

    def get_idempotency_fingerprint(self, request, policy):
        content = super().get_idempotency_fingerprint(request, policy)
        company = request.user.company_id
        return replace(content, principal=f"company:{company}") if company else content


def test_colleagues_share_responses_and_users_without_a_company_do_not(site, monkeypatch):
    companies = {"ann": 1, "ben": 1, "eve": 2}
    monkeypatch.setattr(User, "company_id", property(lambda user: companies.get(user.username)), raising=False)
    serve(site, InvoiceViewSet)
    first = site.send(user="ann")
    assert_replays(site.send(user="ben"), first)
    assert [site.send(user=user).status_code for user in ("eve", "joe", "sue")] == [201] * 3
    assert rows() == 4


@pytest.mark.parametrize("engine", ["signed_cookies", pytest.param("db", marks=pytest.mark.wide)])
def test_each_visitor_who_has_seen_the_form_is_a_caller(site, templates, settings, engine):
    settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"
    templates["reservation.html"] = ""
    guide = run_recipe("scopes.md", "def show_form")

    @idempotent_view(endpoint="reserve", scope=guide.by_user_or_session)
    def reserve(request):
        return HttpResponse(str(effect().pk), status=201)

    site.add(reserve)
    site.add(guide.show_form, "form")
    visitor = site.client(None)
    assert problem(site.send(user=None)) == "anonymous-scope"
    visitor.get("/form/")
    first = site.send(user=None)
    visitor.get("/form/")  # in another tab
    assert_replays(site.send(user=None), first)
    visitor.cookies.clear()
    visitor.get("/form/")
    assert (site.send(user=None).status_code, rows()) == (201, 2)


def test_the_scope_of_a_visitor_lets_nobody_into_their_session(site, templates):
    templates["reservation.html"] = ""
    guide = run_recipe("scopes.md", "def show_form")
    site.add(
        idempotent_view(endpoint="reserve", scope=guide.by_user_or_session)(lambda request: HttpResponse(status=201))
    )
    site.add(guide.show_form, "form")
    session_key = site.client(None).get("/form/").cookies["sessionid"].value
    site.send(user=None)
    assert session_key not in IdempotencyKey.objects.get().scope


def test_a_view_that_was_renamed_finds_the_records_of_its_former_name(site):
    serve(site, type("OrderViewSet", (IdempotencyMixin, ViewSet), {}), __module__="shop.views")
    first = site.send()
    site.urlpatterns.clear()
    policy = IdempotencyPolicy(endpoint="shop.views.OrderViewSet")
    serve(site, type("PurchaseViewSet", (IdempotencyMixin, ViewSet), {"idempotency_policy": policy}))
    assert_replays(site.send(), first)


def test_the_responses_of_a_user_are_deleted_with_them_and_no_others(site, monkeypatch):
    # A scope keeps the capitals in the label of an app, such as that of "Accounts.User".
    monkeypatch.setattr(type(User._meta), "label_lower", property(lambda meta: f"Accounts.{meta.model_name}"))
    site.add(viewset(Handling(answers()), {}))
    _, of_ben = site.send(user="ann"), site.send(user="ben")
    ann = User.objects.get(username="ann").pk
    receiver = run_recipe("support.md", "def forget_answers").forget_answers
    try:
        with patch.object(User, "is_authenticated", False):  # as some models say of a user who was deactivated
            User.objects.filter(pk=ann).delete()
    finally:
        pre_delete.disconnect(receiver, User)
    User.objects.create(pk=ann, username="eve")  # The session of the client has only the id.
    assert problem(site.send(user="ann")) == "response-not-stored"
    assert_replays(site.send(user="ben"), of_ben)
