"""Django Ninja: authentication, and whose key a request uses."""

import pytest
from django.contrib.auth.decorators import permission_required
from django.contrib.auth.models import User
from django.utils.functional import SimpleLazyObject
from django.views.debug import ExceptionReporter
from ninja import Router
from ninja.errors import HttpError
from ninja.throttling import AuthRateThrottle

from django_idempotency.ninja import idempotent
from django_idempotency.scopes import GENERIC, by_user, by_user_or_session
from tests.acceptance.scenarios.shared_checks import send_slowly_as_stranger
from tests.acceptance.scenarios.site import Handling, assert_replays, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.support.sites.user_models import Member

from .ninja_helpers import ApiKey, add_api, add_payments, new
from .ninjas import operation

pytestmark = pytest.mark.usefixtures("committed")


def test_a_client_with_a_scope_may_renew_its_token(site):
    api, publish = add_api(site, auth=lambda request: request.headers["X-Token"])
    api.post("/pay")(idempotent(endpoint="pay", scope=lambda request: "client:1")(new()))
    publish()
    first = site.send(to="/api/pay", headers={"X-Token": "old"})
    assert first.status_code == 200
    assert_replays(site.send(to="/api/pay", headers={"X-Token": "new"}), first)


def test_nothing_is_read_or_held_for_a_caller_who_is_not_let_in(site):
    site.add(operation(Handling(answers()), {}))
    assert send_slowly_as_stranger(site).status_code == 401


def test_authentication_and_throttles_come_first(site):
    api, publish = add_api(site, auth=ApiKey(), throttle=[AuthRateThrottle("2/d")])
    add_payments(api)
    publish()

    def send(caller):
        return site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": caller}, user=None)

    first = send("one")
    assert_replays(send("one"), first)
    assert send("one").status_code == 429
    assert send("two").json() != first.json(), "the answer of another caller"
    ApiKey.revoked = ("two",)
    assert send("two").status_code == 401
    assert rows() == 2


@pytest.mark.parametrize("auth", [None, lambda request: "the API key of the storefront"])
def test_guests_are_told_apart_by_their_sessions(site, settings, auth):
    settings.IDEMPOTENCY = {"SCOPE": by_user_or_session, "ALLOW_ANONYMOUS": True}
    api, publish = add_api(site, auth=auth)
    add_payments(api)
    publish()
    for _ in range(2):
        site.client(None).cookies.clear()
        without_session, first, again = (site.send(key, {"amount": 5}, to="/api/pay", user=None) for key in "abb")
        assert without_session.status_code == 200
        assert_replays(again, first)


def test_a_caller_with_claims_is_not_served_as_a_guest(site, settings):
    settings.IDEMPOTENCY = {"SCOPE": by_user_or_session, "ALLOW_ANONYMOUS": True}
    api, publish = add_api(site, auth=lambda request: {"sub": "bob"})
    add_payments(api)
    publish()
    assert problem(site.send(to="/api/pay", body={"amount": 5}, user=None)) == "anonymous-scope"


@pytest.mark.parametrize("scope", [*GENERIC, by_user_or_session])
def test_a_user_whom_the_authentication_returns_is_the_caller(site, settings, scope):
    """Whatever the project has chosen for its other views."""
    settings.IDEMPOTENCY = {"SCOPE": scope}
    users = {name: User.objects.create(username=name) for name in ("one", "two")}
    api, publish = add_api(site, auth=lambda request: users[request.headers["X-Key"]])
    add_payments(api)
    publish()

    def send(caller, session):
        return site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": caller}, user=session)

    first = send("one", session="ann")
    assert_replays(send("one", session="ann"), first)
    assert problem(send("one", session="bob")) == "key-reused"  # "one" may be a technical user who acts for both.
    other = send("two", session="ann")
    assert (other.status_code, rows()) == (200, 2)


def test_a_caller_without_an_identity_is_refused(site):
    """One that is merely let in: all such callers would share their keys."""
    api, publish = add_api(site, auth=lambda request: True)
    add_payments(api)
    publish()
    assert problem(site.send(to="/api/pay", user=None)) == "anonymous-scope"
    assert site.send(to="/api/pay", body={"amount": 5}, user="ann").status_code == 200


@pytest.mark.parametrize("scope", GENERIC)
def test_claims_do_not_belong_to_whoever_has_a_session_in_the_same_browser(site, settings, scope):
    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=lambda request: {"sub": "bob"})
    add_payments(api)
    publish()
    assert problem(site.send(to="/api/pay", body={"amount": 5}, user="ann")) == "anonymous-scope"


def test_access_control_that_a_router_adds_around_the_function_is_refused(site):
    router = Router()
    router.add_decorator(permission_required("payments.add_transfer"))
    add_payments(router)
    api, publish = add_api(site)
    api.add_router("", router)
    publish()
    site.client("ann").raise_request_exception = True
    with pytest.raises(TypeError, match="a replay would skip it"):
        site.send(to="/api/pay", body={"amount": 5})


@pytest.mark.parametrize(("scope", "of_another"), [(by_user, 200), (None, 422)])
def test_users_behind_a_technical_one_share_no_responses(site, settings, scope, of_another):
    def authenticate(request):
        request.user = User.objects.get_or_create(username=request.headers["X-Key"])[0]
        return User.objects.get_or_create(username="gateway")[0]

    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=authenticate)
    add_payments(api)
    publish()
    first, another, retry = (
        site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": name}, user=None)
        for name in ("ann", "bob", "ann")
    )
    assert_replays(retry, first)
    assert (another.status_code, another.get("Idempotent-Replayed")) == (of_another, None)


@pytest.mark.parametrize(("scope", "of_colleague"), [(by_user, 200), (lambda request: "company", 422)])
def test_a_user_whom_the_authentication_puts_into_the_request_counts(site, settings, scope, of_colleague):
    def authenticate(request):
        request.user = User.objects.get_or_create(username=request.headers["X-Key"][:3])[0]
        return request.headers["X-Key"]

    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=authenticate)
    add_payments(api)
    publish()
    first, renewed, colleague = (
        site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": token}, user=None)
        for token in ("ann-1", "ann-2", "bob-1")
    )
    assert_replays(renewed, first)
    assert (colleague.status_code, colleague.get("Idempotent-Replayed")) == (of_colleague, None)


@pytest.mark.parametrize("scope", GENERIC)
def test_a_user_without_a_permanent_id_is_refused_although_there_is_an_api_key(site, settings, scope):
    def authenticate(request):
        request.user = Member()
        return "a key that all members of a partner use"

    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=authenticate)
    add_payments(api)
    publish()
    assert (problem(site.send(to="/api/pay", body={"amount": 5}, user=None)), rows()) == ("anonymous-scope", 0)


@pytest.mark.parametrize("scope", GENERIC)
def test_a_user_without_a_permanent_id_whom_a_middleware_has_set_is_refused(site, settings, scope):
    settings.IDEMPOTENCY = {"SCOPE": scope}
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.set_member"]
    api, publish = add_api(site, auth=lambda request: "a key that all members of a partner use")
    add_payments(api)
    publish()
    assert (problem(site.send(to="/api/pay", body={"amount": 5}, user=None)), rows()) == ("anonymous-scope", 0)


def test_a_lazy_user_of_a_middleware_does_not_replace_the_api_key_in_the_scope(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.set_lazy_user"]
    api, publish = add_api(site, auth=lambda request: request.headers["X-Key"])
    add_payments(api)
    publish()
    for partner in ("acme", "globex", "acme"):
        assert site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": partner}, user=None).status_code == 200
    assert rows() == 2


def set_lazy_user(get_response):
    def middleware(request):
        def authenticate():  # as the REST framework does
            request.auth = "the token of a gateway"
            return User(pk=7)

        request.user = SimpleLazyObject(authenticate)
        return get_response(request)

    return middleware


def set_member(get_response):
    def middleware(request):
        request.user = Member()
        return get_response(request)

    return middleware


def test_the_report_of_a_user_who_cannot_be_looked_up_shows_no_api_key(site):
    def authenticate(request):
        request.user = SimpleLazyObject(lambda: 1 / 0)
        return "a secret"[::-1]  # The report shows the lines of this file too.

    api, publish = add_api(site, auth=authenticate)

    @api.post("/pay")
    @idempotent(endpoint="pay", scope=by_user)
    def pay(request): ...

    publish()
    failure = site.send(to="/api/pay", user=None).exc_info
    shown = ExceptionReporter(None, *failure).get_traceback_html()
    assert failure[0] is ZeroDivisionError
    assert "a secret"[::-1] not in shown


def test_what_a_scope_raises_reaches_the_exception_handlers(site):
    def by_shop(request):
        raise HttpError(403, "no shop")

    site.add(operation(Handling(answers()), {"scope": by_shop}))
    assert site.send().json() == {"detail": "no shop"}


def test_colleagues_whose_sessions_stand_for_their_company_share_no_response(site):
    api, publish = add_api(site, auth=lambda request: request.user.is_authenticated and "acme")
    add_payments(api)
    publish()
    assert site.send(to="/api/pay", body={"amount": 5}, user="ann").status_code == 200
    assert problem(site.send(to="/api/pay", body={"amount": 5}, user="bob")) == "key-reused"
