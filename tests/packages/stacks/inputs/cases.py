"""With a unique key, views behind these packages answer and write as they do without."""

from contextlib import suppress
from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest
from axes.models import AccessAttempt
from axes.signals import user_locked_out
from django.contrib.auth import authenticate, user_login_failed
from django.contrib.auth.models import Group, User
from django.contrib.sessions.backends.db import SessionStore
from django.core import checks, exceptions
from django.core.cache import cache
from django.db import IntegrityError, OperationalError, connection, transaction
from django.urls import path
from django.utils import timezone
from django_otp.plugins.otp_static.models import StaticDevice
from djangorestframework_camel_case.parser import CamelCaseJSONParser
from knox.auth import TokenAuthentication
from knox.models import AuthToken
from oauth2_provider.contrib.rest_framework import OAuth2Authentication, TokenHasScope
from oauth2_provider.models import AccessToken, Application
from rest_framework.exceptions import PermissionDenied
from rest_framework.permissions import AllowAny, BasePermission, IsAuthenticated
from rest_framework.response import Response
from rest_framework.test import APIClient
from rest_framework.views import APIView
from rest_framework_api_key.models import APIKey
from rest_framework_api_key.permissions import HasAPIKey

from django_idempotency import FingerprintRules, IdempotencyMode, IdempotencyPolicy, scopes
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.notices import forget_warnings

pytestmark = pytest.mark.django_db(transaction=True)


def create_row(view, request):
    return Response(Group.objects.create(name=uuid4().hex).pk, status=201)


@pytest.fixture
def serve(settings):
    def serve(policy=None, user=None, **attributes):
        attributes = {"post": create_row, **attributes}
        attributes.setdefault("idempotency_policy", IdempotencyPolicy(required=False, **policy or {}))
        view = type("Payouts", (IdempotencyMixin, APIView), attributes).as_view()
        settings.ROOT_URLCONF = type("Site", (), {"urlpatterns": [path("", view)]})

        def post(body=None, *, key="k", credentials=None, session=None, customer=None):
            client = APIClient()
            if session:
                client.cookies["sessionid"] = session
            if user:
                client.force_authenticate(user)
            headers = {"Idempotency-Key": key, "Authorization": credentials, "Customer-Key": customer}
            return client.post("/", body or {}, "json", headers={name: text for name, text in headers.items() if text})

        return post

    forget_warnings()
    return serve


@pytest.fixture
def ann():
    return User.objects.create_user("ann", password="right")


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("is_raised", [False, True])
@pytest.mark.parametrize("make_key", [lambda: None, lambda: "k", lambda: uuid4().hex], ids=["none", "one", "new"])
def test_django_otp_locks_a_caller_out_with_and_without_keys(serve, ann, settings, mode, is_raised, make_key):
    def confirm(view, request):
        if StaticDevice.objects.get().verify_token(request.data["code"]):
            return Response(status=201)
        if is_raised:
            raise PermissionDenied
        return Response(status=403)

    settings.OTP_STATIC_THROTTLE_FACTOR = 3600
    StaticDevice.objects.create(user=ann).token_set.create(token="right")
    post = serve({"mode": mode}, ann, post=confirm)
    assert [post({"code": code}, key=make_key()).status_code for code in ("a", "b", "right")] == [403] * 3
    assert StaticDevice.objects.get().throttling_failure_count == 1


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("refusal", ["raised", "returned", "recorded"])
@pytest.mark.parametrize("handler", ["database.AxesDatabaseHandler", "cache.AxesCacheHandler"])
@pytest.mark.parametrize("resets_cool_off", [True, False])
def test_axes_locks_a_caller_with_keys_out_as_it_does_one_without(
    serve, ann, settings, mode, refusal, handler, resets_cool_off
):
    def pay_out(view, request):
        if authenticate(request._request, username="ann", password=request.data["password"]):
            return Response(status=201)
        create_row(view, request)
        if refusal == "raised":
            raise PermissionDenied
        return Response(status=403 if refusal == "returned" else 402)

    def send_mail(**_):
        mails.append("warning")

    cache.clear()
    settings.AXES_HANDLER = f"axes.handlers.{handler}"
    settings.AXES_RESET_COOL_OFF_ON_FAILURE_DURING_LOCKOUT = resets_cool_off
    post = serve({"mode": mode}, ann, post=pay_out)
    mails = []
    user_login_failed.connect(send_mail)
    statuses = [post({"password": each}, key=uuid4().hex).status_code for each in ("a", "b", "c", "right")]
    user_login_failed.disconnect(send_mail)
    assert [status == 429 for status in statuses] == [False, False, True, True]
    assert len(mails) == 4


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("atomic_requests", [False, True])
@pytest.mark.parametrize("refusal", [PermissionDenied, exceptions.PermissionDenied], ids=["drf", "django"])
@pytest.mark.parametrize(("is_wrapped", "status"), [(False, 429), (True, 403)])
def test_axes_locks_a_caller_with_keys_out_if_a_receiver_of_the_lockout_raises(
    serve, ann, caplog, monkeypatch, mode, atomic_requests, refusal, is_wrapped, status
):
    def pay_out(view, request):
        if authenticate(request if is_wrapped else request._request, username="ann", password=request.data["password"]):
            return Response(status=201)
        raise PermissionDenied

    def refuse(**_):
        raise refusal

    def guess(make_key):
        AccessAttempt.objects.all().delete()
        statuses = [post({"password": each}, key=make_key()).status_code for each in (*"abcde", "right")]
        return statuses, AccessAttempt.objects.get().failures_since_start

    post = serve({"mode": mode}, ann, post=pay_out)
    user_locked_out.connect(refuse)
    try:
        without_keys = guess(lambda: None)
        monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", atomic_requests)
        with_keys = guess(lambda: uuid4().hex)
    finally:
        user_locked_out.disconnect(refuse)
    assert with_keys == without_keys == ([403, 403, status, status, status, status], 6)
    assert "could not be recorded again" not in caplog.text


@pytest.mark.parametrize(("error", "writes_first"), [(OperationalError, True), (KeyError, False)])
def test_the_log_tells_of_a_failed_login_that_could_not_be_recorded_again(serve, ann, caplog, error, writes_first):
    def pay_out(view, request):
        authenticate(request._request, username="ann", password="wrong")
        raise PermissionDenied

    def write_row(**_):
        is_second_call = not connection.in_atomic_block
        if writes_first or not is_second_call:
            Group.objects.create(name="failure")
        if is_second_call:
            raise error

    user_login_failed.connect(write_row)
    status = serve({"rollback_on_exception": True}, ann, post=pay_out)().status_code
    user_login_failed.disconnect(write_row)
    assert (status, caplog.text.count("could not be recorded again.\n")) == (403, 1)


def test_a_failed_login_is_recorded_after_the_rollback_if_its_write_has_failed_before(serve, ann):
    def pay_out(view, request):
        Group.objects.create(name="failure")
        with suppress(IntegrityError):
            authenticate(request._request, username="ann", password="wrong")
        raise PermissionDenied

    def write_row(**_):
        with transaction.atomic():
            Group.objects.create(name="failure")

    user_login_failed.connect(write_row)
    status = serve({"rollback_on_exception": True}, ann, post=pay_out)().status_code
    user_login_failed.disconnect(write_row)
    assert (status, Group.objects.count()) == (403, 1)


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize(
    ("rolls_back", "counts_apart", "count"), [(False, False, 1), (True, True, 1), (True, False, 2)]
)
def test_after_a_rollback_a_failed_login_is_counted_once_only_by_a_receiver_that_writes_no_row(
    serve, ann, mode, rolls_back, counts_apart, count
):
    def pay_out(view, request):
        authenticate(request._request, username="ann", password="wrong")
        raise PermissionDenied

    def count_failure(credentials, **kwargs):
        name = f"failures:{credentials.get('username')}"
        cache.add(name, 0)
        cache.incr(name)

    def write_row(**_):
        Group.objects.create(name="failure")
        if not counts_apart:
            count_failure(credentials={"username": "ann"})

    cache.clear()
    if counts_apart:
        user_login_failed.connect(count_failure)
    user_login_failed.connect(write_row)
    status = serve({"mode": mode, "rollback_on_exception": rolls_back}, ann, post=pay_out)().status_code
    user_login_failed.disconnect(write_row)
    user_login_failed.disconnect(count_failure)
    assert (status, Group.objects.count(), cache.get("failures:ann")) == (403, 1, count)


def start_session():
    session = SessionStore()
    session.create()
    return session.session_key


def issue_token(application):
    expires = timezone.now() + timedelta(hours=1)
    token = AccessToken.objects.create(application=application, token=uuid4().hex, expires=expires, scope="write")
    return f"Bearer {token.token}"


@pytest.mark.parametrize("scope", [None, scopes.by_credential])
def test_a_partner_with_client_credentials_gets_its_own_replay_also_with_a_renewed_token(serve, scope):
    access = {"authentication_classes": [OAuth2Authentication], "permission_classes": [TokenHasScope]}
    post = serve({"scope": scope}, required_scopes=["write"], **access)
    north, south = (Application.objects.create(authorization_grant_type="client-credentials") for _ in range(2))
    first, renewed, other = (post(credentials=issue_token(each)) for each in (north, north, south))
    assert (first.status_code, other.status_code, Group.objects.count()) == (201, 201, 2)
    assert renewed.json() == first.json() != other.json()


class TestClientCredentialsBesideGuests:
    @pytest.fixture
    def credentials(self):
        return issue_token(Application.objects.create(authorization_grant_type="client-credentials"))

    @pytest.fixture
    def serve(self, serve):
        access = {"authentication_classes": [OAuth2Authentication], "permission_classes": []}
        return lambda **policy: serve({"scope": scopes.by_user_or_session, **policy}, **access)

    @pytest.mark.parametrize("scope", [None, scopes.by_user_or_session])
    def test_the_log_names_a_view_that_serves_a_partner_unprotected(self, serve, credentials, caplog, scope):
        post = serve(scope=scope, allow_anonymous=True)
        assert [post(credentials=credentials).status_code for _ in "ab"] == [201, 201]
        [warning] = [each for each in caplog.messages if "client credentials" in each]
        assert "Payouts:POST" in warning
        assert "allow_anonymous=False" in warning

    def test_a_stranger_or_a_caller_with_a_session_causes_no_warning(self, serve, credentials, caplog):
        post = serve(allow_anonymous=True)
        assert post().status_code == post(credentials=credentials, session=start_session()).status_code == 201
        assert "client credentials" not in caplog.text

    def test_a_partner_gets_a_replay_from_a_view_that_overrides_allow_anonymous(self, serve, credentials, settings):
        settings.IDEMPOTENCY = {"SCOPE": "django_idempotency.scopes.by_user_or_session", "ALLOW_ANONYMOUS": True}
        post = serve(allow_anonymous=False)
        first = post(credentials=credentials)
        retry = post(credentials=credentials)
        assert (retry.status_code, retry.json(), Group.objects.count()) == (201, first.json(), 1)

    def test_a_guest_with_a_session_never_gets_the_answer_of_one_without(self, serve, credentials):
        post = serve()
        first, second = post(credentials=credentials), post(credentials=credentials, session=start_session())
        assert first.json() != second.json()

    def test_guests_with_sessions_behind_one_application_stay_different_callers(self, serve, credentials):
        post = serve()
        assert [post(credentials=credentials, session=start_session()).status_code for _ in "ab"] == [201, 201]
        assert Group.objects.count() == 2


class TestGuestsBehindOneApiKey:
    @pytest.fixture
    def credentials(self):
        return f"Api-Key {APIKey.objects.create_key(name='app')[1]}"

    def test_a_guest_who_gets_a_session_between_two_attempts_orders_once(self, serve, credentials, caplog):
        post = serve({"scope": scopes.by_user_or_session}, authentication_classes=[], permission_classes=[HasAPIKey])
        session = start_session()
        statuses = [post(credentials=credentials, session=each).status_code for each in (None, session, session)]
        assert (statuses, Group.objects.count()) == ([403, 201, 201], 1)
        [warning] = [each for each in caplog.messages if "scope=by_user" in each]
        assert "Payouts:POST" in warning

    def test_by_user_in_the_policy_names_a_partner_although_the_settings_are_for_guests(
        self, serve, credentials, settings
    ):
        settings.IDEMPOTENCY = {"SCOPE": "django_idempotency.scopes.by_user_or_session", "ALLOW_ANONYMOUS": True}
        policy = IdempotencyPolicy(scope=scopes.by_user, allow_anonymous=False)
        post = serve(idempotency_policy=policy, authentication_classes=[], permission_classes=[HasAPIKey])
        assert [post(credentials=credentials).status_code for _ in "ab"] == [201, 201]
        assert Group.objects.count() == 1


@pytest.mark.parametrize("permission", [HasAPIKey, HasAPIKey | IsAuthenticated])
def test_a_partner_with_an_api_key_gets_its_own_replay(serve, permission):
    post = serve(authentication_classes=[], permission_classes=[permission])
    north, south = (f"Api-Key {APIKey.objects.create_key(name='partner')[1]}" for _ in range(2))
    first, retry, other = (post(credentials=each) for each in (north, north, south))
    assert (first.status_code, other.status_code, Group.objects.count()) == (201, 201, 2)
    assert retry.json() == first.json() != other.json()


class HasCustomerKey(HasAPIKey):
    def get_key(self, request):
        return request.headers.get("Customer-Key")


class TestCustomersBehindOneApp:
    @pytest.fixture
    def send(self, serve):
        app, north, south = (APIKey.objects.create_key(name=name)[1] for name in ("app", "north", "south"))

        def send(permissions, scope):
            post = serve({"scope": scope}, authentication_classes=[], permission_classes=permissions)
            return [post(credentials=f"Api-Key {app}", customer=each) for each in (north, south, north)]

        return send

    @pytest.mark.parametrize("scope", [None, scopes.by_user, scopes.by_credential])
    @pytest.mark.parametrize("permissions", [[HasAPIKey, HasCustomerKey], [HasAPIKey & HasCustomerKey]])
    def test_a_second_customer_with_the_same_key_and_body_is_refused(self, send, permissions, scope):
        first, other, retry = send(permissions, scope)
        assert (first.status_code, other.status_code, Group.objects.count()) == (201, 422, 1)
        assert retry.json() == first.json()

    def test_a_customer_does_not_get_the_response_to_a_request_of_the_app_alone(self, serve):
        app, north = (APIKey.objects.create_key(name=name)[1] for name in ("shop", "customer"))
        post = serve(authentication_classes=[], permission_classes=[HasAPIKey, HasCustomerKey | AllowAny])
        assert [post(credentials=f"Api-Key {app}", customer=each).status_code for each in ("", north)] == [201, 422]

    def test_customers_are_apart_if_their_permission_comes_first(self, send):
        first, other, retry = send([HasCustomerKey, HasAPIKey], None)
        assert (first.status_code, other.status_code, Group.objects.count()) == (201, 201, 2)
        assert retry.json() == first.json() != other.json()


class IsSigned(BasePermission):
    """It may know which of the people behind one API key is calling."""

    def has_permission(self, request, view):
        return True


def test_an_api_key_names_nobody_if_another_permission_has_admitted_the_caller(serve):
    valid = f"Api-Key {APIKey.objects.create_key(name='app')[1]}"
    for permission, credentials in [(HasAPIKey & IsSigned, valid), (HasAPIKey | IsSigned, "Api-Key undefined")]:
        post = serve(authentication_classes=[], permission_classes=[permission])
        assert post(credentials=credentials).status_code == 403


def test_callers_who_share_an_api_key_still_run_unprotected_with_allow_anonymous(serve):
    post = serve({"allow_anonymous": True}, authentication_classes=[], permission_classes=[HasAPIKey])
    credentials = f"Api-Key {APIKey.objects.create_key(name='app')[1]}"
    assert post(credentials=credentials).json() != post(credentials=credentials).json()


@pytest.mark.parametrize(("permission", "is_reported"), [(HasAPIKey, False), (HasAPIKey & IsSigned, True)])
def test_a_check_reports_partners_only_if_they_need_a_scope_of_the_project(serve, permission, is_reported):
    serve(authentication_classes=[], permission_classes=[permission])
    hints = [each.hint for each in checks.run_checks(tags=["idempotency"]) if each.id.endswith("W023")]
    assert ["id of the client" in each for each in hints] == [True] * is_reported


class TestKnox:
    @pytest.fixture
    def post(self, serve):
        return serve({"scope": scopes.by_credential}, authentication_classes=[TokenAuthentication])

    def test_a_retry_with_a_renewed_token_is_replayed(self, post, ann):
        assert [post(credentials=f"Token {AuthToken.objects.create(ann)[1]}").status_code for _ in "ab"] == [201, 201]
        assert Group.objects.count() == 1

    def test_tokens_that_never_expire_stay_different_callers(self, post, ann):
        for _ in "ab":
            post(credentials=f"Token {AuthToken.objects.create(ann, expiry=None)[1]}")
        assert Group.objects.count() == 2

    def test_two_tills_that_number_their_receipts_each_sell_once_with_per_token(self, serve, ann):
        policy = IdempotencyPolicy(scope=partial(scopes.by_credential, per_token=True))
        post = serve(idempotency_policy=policy, authentication_classes=[TokenAuthentication])
        north, south = (f"Token {AuthToken.objects.create(ann)[1]}" for _ in "ab")
        first, other, retry = (post(key="receipt-1", credentials=each) for each in (north, south, north))
        assert retry.json() == first.json() != other.json()
        assert Group.objects.count() == 2

    def test_a_record_under_the_name_of_the_token_is_still_replayed(self, post, ann):
        credentials = f"Token {AuthToken.objects.create(ann, expiry=None)[1]}"
        post(credentials=credentials)
        AuthToken.objects.update(expiry=timezone.now() + timedelta(hours=1))
        assert post(credentials=credentials)["Idempotent-Replayed"] == "true"


@pytest.mark.parametrize(
    ("body", "warnings"),
    [
        ({"text": "a", "amountCents": 5}, 1),
        ({"data": {"attributes": {"amount-cents": 5}}}, 1),
        ({"text": "a", "amount_cents": 5}, 0),
        ({"text": "a", "metadata": {"amount_cents": 5}}, 0),
    ],
)
def test_the_log_names_an_included_path_that_clients_send_in_another_form(serve, ann, caplog, body, warnings):
    rules = FingerprintRules(include=["text", "amount_cents"])
    post = serve({"fingerprint": rules}, ann, parser_classes=[CamelCaseJSONParser])
    assert [post(body, key=key).status_code for key in "ab"] == [201, 201]
    assert caplog.text.count("does not compare 'amount_cents'") == warnings
