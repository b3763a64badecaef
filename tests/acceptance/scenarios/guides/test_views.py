"""What the guide to views and the docstrings say happens, with the guide's viewset as it is printed there."""

from smtplib import SMTPException

import pytest
from django.contrib.auth.decorators import login_required, permission_required
from django.contrib.auth.models import Group, User
from django.core import exceptions as django_exceptions
from django.core.mail import send_mail
from django.http import HttpResponse
from django.utils.decorators import method_decorator
from django.views import View
from django.views.decorators.csrf import csrf_protect
from rest_framework import exceptions, permissions, serializers
from rest_framework.response import Response

from django_idempotency.http import idempotent_view
from tests.acceptance.scenarios.site import assert_replays, problem
from tests.support.repository.recipes import find_recipe, run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

TEA = {"name": "tea"}


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name")


@pytest.fixture
def orders(site):
    """The guide's viewset, for which a group stands for an order."""
    site.client("ann")
    User.objects.update(email="ann@example.com")
    return run_recipe("views.md", "class OrderViewSet", Order=Group, OrderSerializer=GroupSerializer).OrderViewSet


def serve(site, viewset):
    site.add(viewset.as_view({"post": "create"}))


def test_a_repeated_order_is_saved_once_and_confirmed_by_one_mail(site, orders, mailoutbox):
    serve(site, orders)
    assert problem(site.send(None, TEA)) == "missing-key"
    first = site.send(body=TEA)
    assert_replays(site.send(body=TEA), first)
    assert [(mail.subject, mail.to) for mail in mailoutbox] == [
        (f"Order {Group.objects.get().pk}", ["ann@example.com"])
    ]


def test_a_server_error_rolls_the_order_back_without_a_mail_and_the_retry_runs_again(site, orders, mailoutbox):
    statuses = [500, 201]

    class Orders(orders):
        def create(self, request):
            return Response(super().create(request).data, status=statuses.pop(0))

    serve(site, Orders)
    assert (site.send(body=TEA).status_code, Group.objects.count(), len(mailoutbox)) == (500, 0, 0)
    assert (site.send(body=TEA).status_code, Group.objects.count(), len(mailoutbox)) == (201, 1, 1)


def test_a_retry_does_not_send_the_mail_that_the_mail_server_refused(site, orders, mailoutbox, monkeypatch, caplog):
    def refuse(backend, messages):
        raise SMTPException

    serve(site, orders)
    with monkeypatch.context() as down:
        down.setattr("django.core.mail.backends.locmem.EmailBackend.send_messages", refuse)
        first = site.send(body=TEA)
    assert_replays(site.send(body=TEA), first)
    assert (first.status_code, Group.objects.count(), mailoutbox) == (201, 1, [])
    assert "An on_commit hook failed" in caplog.text


def test_an_anonymous_caller_with_a_key_gets_403_from_a_view_that_allows_anybody(site, orders):
    class Orders(orders):
        permission_classes = (permissions.AllowAny,)

    serve(site, Orders)
    refusal = site.send(body=TEA, user=None)
    assert (refusal.status_code, problem(refusal), Group.objects.count()) == (403, "anonymous-scope", 0)


@pytest.mark.parametrize(
    ("error", "status"), [(django_exceptions.PermissionDenied, 403), (exceptions.PermissionDenied, 500)]
)
def test_only_the_permission_denied_of_django_gives_403_for_a_replay_in_finalize_response(site, orders, error, status):
    class Orders(orders):
        def finalize_response(self, request, response):
            if "Blocked" in request.headers:
                raise error
            return super().finalize_response(request, response)

    serve(site, Orders)
    assert site.send(body=TEA).status_code == 201
    assert site.send(body=TEA, headers={"Blocked": "1"}).status_code == status


def test_a_403_that_finalize_response_returns_does_not_deny_a_replay(site, orders):
    class Orders(orders):
        def finalize_response(self, request, response):
            if "Blocked" in request.headers:
                response = Response(status=403)
            return super().finalize_response(request, response)

    serve(site, Orders)
    first = site.send(body=TEA)
    assert_replays(site.send(body=TEA, headers={"Blocked": "1"}), first)


@pytest.mark.parametrize(
    ("decorate", "overridden", "mails"),
    [
        pytest.param(idempotent_view, "post", 1, id="decorated class, own post"),
        pytest.param(idempotent_view, "dispatch", 3, id="decorated class, own dispatch"),
        pytest.param(method_decorator(idempotent_view, name="post"), "post", 3, id="decorated post, own post"),
    ],
)
def test_a_subclass_mails_for_each_retry_only_outside_the_decorated_method(
    site, mailoutbox, decorate, overridden, mails
):
    @decorate
    class Base(View):
        def post(self, request):
            return HttpResponse(status=201)

    def mail_first(self, request):
        send_mail("Order", "Thank you.", None, ["ann@example.com"])
        return getattr(Base, overridden)(self, request)

    site.add(type("Mailing", (Base,), {overridden: mail_first}).as_view())
    assert [site.send().status_code for _ in range(3)] == [201] * 3
    assert len(mailoutbox) == mails


@pytest.mark.parametrize(("checked_in", "status"), [("a permission class", 403), ("create", 201)])
def test_only_a_permission_class_refuses_the_retry_of_a_user_who_lost_the_right(site, orders, checked_in, status):
    class Orders(orders):
        if checked_in == "a permission class":
            permission_classes = (permissions.IsAdminUser,)

        def create(self, request):
            if not request.user.is_staff:
                raise exceptions.PermissionDenied
            return super().create(request)

    serve(site, Orders)
    User.objects.update(is_staff=True)
    assert site.send(body=TEA).status_code == 201
    User.objects.update(is_staff=False)
    assert site.send(body=TEA).status_code == status


def test_the_django_view_of_the_guide_refuses_the_retry_of_a_user_who_lost_the_permission(site, orders):
    decorators = {"login_required": login_required, "permission_required": permission_required}
    code = find_recipe("views.md", "def order(request)").replace("...", "return HttpResponse(status=201)")
    names = {"__name__": "shop.views", "csrf_protect": csrf_protect, "HttpResponse": HttpResponse, **decorators}
    exec(code, names)
    site.add(names["order"])
    User.objects.update(is_superuser=True)
    first = site.send()
    assert_replays(site.send(), first)
    User.objects.update(is_superuser=False)
    assert (first.status_code, site.send().status_code) == (201, 403)
