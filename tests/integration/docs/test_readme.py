"""The examples of the README and of the manual's first page, as they are printed there."""

import sys
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from django.contrib.auth.models import Group, User
from rest_framework import serializers
from rest_framework.response import Response
from rest_framework.test import APIRequestFactory, force_authenticate
from rest_framework.views import exception_handler

from django_idempotency import IdempotencyError, functions
from django_idempotency.recovery.sweeping import load_operations
from django_idempotency.testing import recover_operations
from tests.support.repository.recipes import find_recipe, run_recipe
from tests.support.repository.walkthrough import Walkthrough

README = "../../README.md"


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name")


def test_the_settings_of_the_readme_install_the_app():
    settings = run_recipe(README, "# settings.py", INSTALLED_APPS=[])
    assert settings.INSTALLED_APPS == ["rest_framework", "django_idempotency"]


@pytest.mark.django_db
def test_the_viewset_of_the_readme_acts_once_for_a_key_and_admits_old_clients_on_request(settings):
    recipe = run_recipe(README, "# views.py", Order=Group, OrderSerializer=GroupSerializer)
    view = recipe.OrderViewSet.as_view({"post": "create"})
    user = User.objects.create(username="ann")

    def post(name, headers):
        request = APIRequestFactory().post("/", {"name": name}, format="json", headers=headers)
        force_authenticate(request, user)
        return view(request).status_code

    key = {"Idempotency-Key": "one"}
    assert [post("tea", key), post("tea", key), post("coffee", key), post("milk", {})] == [201, 201, 422, 400]
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"REQUIRED": False}
    assert post("milk", {}) == 201
    assert sorted(Group.objects.values_list("name", flat=True)) == ["milk", "tea"]


def send_errors_as_422(exception, context):
    response = exception_handler(exception, context)
    response.status_code = 422
    return response


@pytest.mark.django_db
@pytest.mark.parametrize(("refusal", "statuses"), [("raised", [422, 201]), (422, [422, 422]), (402, [402, 402])])
def test_without_a_write_a_returned_refusal_is_final_and_a_raised_validation_error_is_not(refusal, statuses):
    recipe = run_recipe(README, "# views.py", Order=Group, OrderSerializer=GroupSerializer)
    user = User.objects.create(username="ann")

    class Orders(recipe.OrderViewSet):
        funds = 0

        def get_exception_handler(self):
            return send_errors_as_422

        def create(self, request):
            if self.funds:
                return super().create(request)
            if refusal == "raised":
                raise serializers.ValidationError("Not enough funds.")
            return Response(status=refusal)

    def post():
        request = APIRequestFactory().post("/", {"name": "tea"}, format="json", headers={"Idempotency-Key": "one"})
        force_authenticate(request, user)
        return Orders.as_view({"post": "create"})(request).status_code

    first = post()
    Orders.funds = 100
    assert [first, post()] == statuses


@pytest.mark.wide
@pytest.mark.usefixtures("committed_on_server")
def test_the_operation_of_the_readme_opens_one_ticket_although_an_answer_is_lost(monkeypatch):
    tickets = {}

    def open_ticket(subject, *, key, timeout):
        if key in tickets:
            return tickets[key]
        tickets[key] = {"subject": subject}
        raise TimeoutError

    monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(helpdesk=SimpleNamespace(open=open_ticket)))
    with patch.dict(load_operations()), patch.dict(functions._functions):
        recipe = run_recipe(README, "@operation", __package__="shop")
        with pytest.raises(IdempotencyError):
            recipe.report_damage(order_id=7)
        (swept,) = recover_operations(after=timedelta(minutes=5))
        repeated = recipe.report_damage(order_id=7)
    assert [swept.data] == [repeated.data] == list(tickets.values()) == [{"subject": "Order 7 has arrived damaged"}]


NEW_PROJECT = """
```sh
django-admin startproject shop .
touch shop/models.py shop/views.py
```

```python
# shop/settings.py, at the end
INSTALLED_APPS += ["shop"]
{settings}```

```python
# shop/models.py
from django.db import models


class Order(models.Model):
    product = models.CharField(max_length=100)
```

```python
# shop/views.py
from rest_framework import serializers

from .models import Order


class OrderSerializer(serializers.ModelSerializer):
    class Meta:
        model = Order
        fields = ["id", "product"]


{views}```

```python
# shop/urls.py
from django.urls import path

from .views import OrderViewSet

urlpatterns = [path("orders/", OrderViewSet.as_view({{"get": "list", "post": "create"}}))]
```

```sh
python manage.py makemigrations shop
python manage.py migrate
DJANGO_SUPERUSER_PASSWORD=secret python manage.py createsuperuser --noinput --username ann --email ann@example.com
```

```sh
python manage.py runserver
```

```sh
curl -i -u ann:secret http://127.0.0.1:8000/orders/ -H 'Accept: text/html'
```

```text
HTTP/1.1 200 OK
```
"""


def find_exchanges(page):
    """Return each command of the page's console, with the answer that is printed below it."""
    exchanges = find_recipe(page, "$ curl", language="console").replace("\\\n", "").split("$ ")[1:]
    return [exchange.split("\n", 1) for exchange in exchanges]


@pytest.mark.parametrize("page", [README, "../index.md"])
def test_a_first_page_shows_two_equal_requests_of_which_the_second_is_replayed(page):
    (request, answer), (retry, replay) = find_exchanges(page)
    assert retry == request
    assert replay != answer
    assert replay.replace("Idempotent-Replayed: true\n", "") == answer


@pytest.mark.full
@pytest.mark.parametrize("page", [README, "../index.md"])
def test_the_first_example_pasted_into_a_new_project_serves_a_browser_and_replays(page, tmp_path, installed_wheel):
    steps = NEW_PROJECT.format(settings=find_recipe(page, "# settings.py"), views=find_recipe(page, "# views.py"))
    reader = Walkthrough(tmp_path, installed_wheel, own_curl=True)
    try:
        reader.follow(steps)
        for command, answer in find_exchanges(page):
            reader.follow(f"```sh\n{command}\n```\n\n```text\n{answer}```")
            assert ("Idempotent-Replayed" in reader.printed) == ("Idempotent-Replayed" in answer)
    finally:
        reader.close()
