import pytest
from django.contrib.sessions.backends.cache import SessionStore
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import HttpResponse
from django.utils import timezone

from django_idempotency.internals.django.sessions import allow_expiry, prevent_saving, read_anew


@pytest.fixture
def session():
    session = SessionStore()
    session["cart"] = "stored"
    session.save()
    return session


def test_a_session_that_is_read_anew_has_the_stored_values(session):
    session["cart"] = "changed"
    read_anew(session)
    assert session["cart"] == "stored"


@pytest.mark.parametrize("saves_always", [False, True])
def test_the_middleware_spares_a_session_until_it_is_changed_again(session, rf, settings, saves_always):
    settings.SESSION_SAVE_EVERY_REQUEST = saves_always
    request, middleware = rf.post("/"), SessionMiddleware(HttpResponse)
    request.session = session
    prevent_saving(session)
    assert not session.is_empty()
    assert not middleware.process_response(request, HttpResponse()).cookies
    session["cart"] = "changed"
    assert middleware.process_response(request, HttpResponse()).cookies


def test_an_expired_session_can_be_saved_twice(session):
    session.set_expiry(timezone.now())
    allow_expiry(session)
    session.save()
    session.save()
    assert not session.exists(session.session_key)
