"""A caller without a name gets 403, and the log says which scope would serve them."""

import pytest

from django_idempotency.scopes import by_credential
from tests.acceptance.scenarios.site import Handling, problem
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import function, viewset

pytestmark = [pytest.mark.usefixtures("committed"), pytest.mark.wide]


def authenticated_by(credential, **policy):
    authentication = type("Authentication", (), {"authenticate": lambda *_: (None, credential)})
    return viewset(Handling(answers()), policy, authentication_classes=[authentication], permission_classes=[])


def advice_after_refusals(site, caplog):
    for key in "ab":
        assert problem(site.send(key, user=None)) == "anonymous-scope"
    return [message for message in caplog.messages if "set the scope" in message]


def test_a_caller_by_api_key_is_served_by_the_scope_that_the_log_names(site, caplog):
    site.add(authenticated_by("sk_live_1", endpoint="shop.pay"))
    [message] = advice_after_refusals(site, caplog)
    assert message.startswith("shop.pay:create:POST")
    assert "scopes.by_credential" in message
    assert "sk_live_1" not in caplog.text
    site.begin_again()
    site.add(authenticated_by("sk_live_1", scope=by_credential))
    assert site.send(user=None).status_code == 201


def test_a_client_whose_token_is_renewed_is_not_told_to_use_by_credential(site, caplog):
    site.add(authenticated_by({"sub": "client-7", "exp": 1}))
    [message] = advice_after_refusals(site, caplog)
    assert "the id of the client" in message
    assert "by_credential" not in message


@pytest.mark.parametrize("mode", ["atomic", "phased"])
def test_an_open_function_is_told_of_sessions_and_of_allow_anonymous_where_it_works(site, caplog, mode):
    site.add(function(Handling(answers()), {"mode": mode}))
    [message] = advice_after_refusals(site, caplog)
    assert "by_user_or_session" in message
    assert ("allow_anonymous" in message) == (mode == "atomic")


def test_a_scope_that_refuses_on_purpose_gets_no_advice(site, caplog):
    site.add(function(Handling(answers()), {"scope": lambda request: None}))
    assert advice_after_refusals(site, caplog) == []
