"""The guide's sign-up from an app without cookies, as it is printed there, and the tokens of captchas."""

import logging
from dataclasses import replace
from urllib.parse import urlencode
from uuid import UUID, uuid4

import pytest
from django.contrib.auth.models import User
from rest_framework import permissions, serializers

from django_idempotency import FingerprintRules, IdempotencyPolicy
from tests.acceptance.scenarios.site import Handling, assert_replays, problem, records
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import viewset
from tests.support.repository.recipes import find_recipe, run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

KEY = str(uuid4())
FORM = "application/x-www-form-urlencoded"
TOKENS = ["csrfmiddlewaretoken", "g-recaptcha-response", "h-captcha-response", "cf-turnstile-response"]


@pytest.fixture
def view(settings):
    """The view of the guide. Its serializer accepts each token of the captcha once."""
    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    used = set()

    class SignUpSerializer(serializers.Serializer):
        id = serializers.IntegerField(read_only=True)
        email = serializers.EmailField(write_only=True)
        password = serializers.CharField(write_only=True)
        captcha = serializers.CharField(write_only=True)

        def validate_captcha(self, token):
            if token in used:
                raise serializers.ValidationError("This token is used up.")
            used.add(token)
            return token

        def create(self, validated_data):
            return User.objects.create_user(uuid4().hex, validated_data["email"], validated_data["password"])

    return run_recipe("scopes.md", "class SignUpView", SignUpSerializer=SignUpSerializer).SignUpView


def sign_up(site, key=KEY, **changes):
    site.client(None).cookies.clear()
    body = {"email": "ann@example.com", "password": "first", "captcha": "token-1"}
    return site.send(key, body | changes, user=None)


def test_a_sign_up_gets_403_with_the_default_scope(site, view):
    site.add(view.as_view(idempotency_policy=IdempotencyPolicy(required=False)))
    assert problem(sign_up(site)) == "anonymous-scope"


def test_a_sign_up_without_cookies_runs_twice_with_the_settings_for_guests(site, view, settings):
    settings.IDEMPOTENCY = {"SCOPE": "django_idempotency.scopes.by_user_or_session", "ALLOW_ANONYMOUS": True}
    site.add(view.as_view(idempotency_policy=IdempotencyPolicy()))
    assert [sign_up(site, captcha=token).status_code for token in "ab"] == [201, 201]
    assert (User.objects.count(), records()) == (2, 0)


@pytest.mark.parametrize("changes", [{}, {"captcha": "token-2"}, {"password": "second"}], ids=str)
def test_a_retry_of_a_sign_up_gets_the_first_response_and_changes_nothing(site, view, changes, caplog):
    site.add(view.as_view())
    first = sign_up(site)
    assert first.status_code == 201
    assert_replays(sign_up(site, **changes), first)
    assert User.objects.get().check_password("first")
    assert [entry.message for entry in caplog.records if entry.levelno >= logging.WARNING] == []


def test_a_sign_up_of_somebody_else_needs_a_key_of_its_own(site, view):
    site.add(view.as_view())
    sign_up(site)
    bob = {"email": "bob@example.com", "captcha": "token-2"}
    assert problem(sign_up(site, **bob)) == "key-reused"
    assert (sign_up(site, str(uuid4()), **bob).status_code, User.objects.count()) == (201, 2)


def test_a_sign_up_refuses_a_counter_as_its_key_but_not_a_uuid_that_is_easy_to_guess(site, view):
    site.add(view.as_view())
    assert problem(sign_up(site, "1")) == "malformed-key"
    assert sign_up(site, str(UUID(int=1, version=4))).status_code == 201


def test_a_sign_up_that_compares_the_password_tells_whether_a_guess_is_right(site, view):
    policy = replace(view.idempotency_policy, fingerprint=FingerprintRules(exclude=["captcha"]))
    site.add(view.as_view(idempotency_policy=policy))
    sign_up(site)
    assert [sign_up(site, password=guess).status_code for guess in ("wrong", "first")] == [422, 201]


def test_a_permission_that_verifies_the_captcha_refuses_the_retry_of_a_sign_up(site, view):
    unused = {"token-1": True}

    class SolvedCaptcha(permissions.BasePermission):
        def has_permission(self, request, view):
            return unused.pop(request.data["captcha"], False)

    site.add(view.as_view(permission_classes=[SolvedCaptcha]))
    assert [sign_up(site).status_code for _ in range(2)] == [201, 403]


@pytest.mark.parametrize("field", TOKENS)
def test_a_new_token_is_ignored_in_a_form_but_not_in_json(site, field):
    site.add(viewset(Handling(answers()), {}))
    first, again = (site.send("form", urlencode({field: token}).encode(), content_type=FORM) for token in "ab")
    assert_replays(again, first)
    site.send("json", {field: "a"})
    assert problem(site.send("json", {field: "b"})) == "key-reused"


def test_the_rule_of_the_reference_ignores_a_new_token_of_a_captcha_in_json(site):
    rule = find_recipe("../reference/headers.md", "g-recaptcha-response").splitlines()[-1]
    site.add(viewset(Handling(answers()), {"fingerprint": eval(rule)}))
    first, again = (site.send(body={"g-recaptcha-response": token}) for token in "ab")
    assert_replays(again, first)


def test_the_policy_of_the_reference_ignores_a_new_time_of_sending(site):
    policy = run_recipe("../reference/headers.md", "class OrderViewSet").OrderViewSet.idempotency_policy
    site.add(viewset(Handling(answers()), {"fingerprint": policy.fingerprint}))
    first, again = (site.send(body={"item": "tea", "sent_at": time}) for time in ("10:00", "10:01"))
    assert_replays(again, first)
    assert problem(site.send(body={"item": "teapot", "sent_at": "10:02"})) == "key-reused"
