"""Django Ninja Extra: ``add_decorator()`` does not reach its controllers, so a check names them."""

import pytest
from django.urls import path
from ninja.security import django_auth
from ninja_extra import NinjaExtraAPI, api_controller, http_delete, http_get, http_post

from django_idempotency.checks.registered import find_view_faults
from django_idempotency.ninja import idempotency_exempt, idempotent
from tests.acceptance.scenarios.site import assert_replays, effect, rows

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture
def controller(monkeypatch):
    monkeypatch.setattr("django_idempotency.http.validation._named_views", {})

    @api_controller("/shop", auto_import=False)
    class Shop:
        @http_post("/orders")
        def order(self): ...

        @http_delete("/orders")
        def cancel(self): ...

        @http_get("/orders")
        def show(self): ...

        @http_post("/login")
        @idempotency_exempt
        def log_in(self): ...

        @idempotency_exempt
        @http_post("/logout")
        def log_out(self): ...

    return Shop


@pytest.fixture
def api(controller):
    api = NinjaExtraAPI(auth=django_auth, urls_namespace="tested")
    api.register_controllers(controller)
    return api


def find_reported(site, api):
    site.urlpatterns.append(path("api/", api.urls))
    errors = [each for each in find_view_faults() if each.message.is_serious()]
    assert all(each.message.id.endswith("E020") and "@idempotency_exempt" in each.message.hint for each in errors)
    return sorted(name.rpartition(".")[2] for each in errors for name in each.names)


@pytest.mark.parametrize("line", [idempotent, idempotent(mode="at_most_once")], ids=["bare", "with a policy"])
def test_an_error_names_each_route_that_writes_and_is_not_exempt(site, api, line):
    api.add_decorator(line, mode="view")
    assert find_reported(site, api) == ["cancel", "order"]


@pytest.mark.parametrize("has_line", [True, False])
def test_a_second_api_with_the_same_controller_does_not_hide_the_error(site, api, controller, has_line):
    if has_line:
        api.add_decorator(idempotent, mode="view")
    second = NinjaExtraAPI(urls_namespace="second")
    second.register_controllers(controller)
    site.urlpatterns.append(path("second/", second.urls))
    assert set(find_reported(site, api)) == ({"cancel", "order"} if has_line else set())


def test_the_controller_of_another_package_can_be_left_out_by_its_url(site, api, settings):
    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "UNPROTECTED": ["/api/shop/orders"]}
    api.add_decorator(idempotent, mode="view")
    assert find_reported(site, api) == []


def test_an_api_without_the_line_gets_no_error(site, api):
    assert find_reported(site, api) == []


def test_a_function_beside_the_controllers_is_protected(site, api):
    @api.post("/pay")
    def pay(request):
        return {"row": str(effect().pk)}

    api.add_decorator(idempotent(endpoint="shop"), mode="view")
    assert "pay" not in find_reported(site, api)
    first = site.send(to="/api/pay")
    assert_replays(site.send(to="/api/pay"), first)
    assert (first.status_code, rows()) == (200, 1)
