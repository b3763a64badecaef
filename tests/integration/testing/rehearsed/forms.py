"""A site of forms, whose tests send no key."""

from django.contrib.auth.models import Group, User
from django.http import HttpResponse
from django.shortcuts import redirect
from django.test import RequestFactory, TestCase, override_settings
from django.urls import path

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form
from django_idempotency.scopes import by_user_or_session

KEY = '<input type="hidden" name="_idempotency_key" value="of-the-page">'

PAGES = {
    "untagged": '<form method="POST" action="/pay"></form>',
    "async": '<form method="post" action="../pay"></form>',
    "htmx": '<form data-hx-post="/pay"></form>',
    "button": '<form method="post" action="/nowhere"><button formaction="/pay"></button></form>',
    "second-form": f'<form method="post" action="/order">{KEY}</form><form method="post" action="/pay"></form>{KEY}',
    "plain": '<form method="post" action="/by_header"></form>',
    # These need no look.
    "tagged": f'<form method="post" action="/pay">{KEY}</form>',
    "field-outside": '<form id="f" method="post" action="/pay"></form><input form="f" name="_idempotency_key">',
    "search": '<form action="/pay"></form>',
    "other-site": '<form method="post" action="https://bank.example/pay"></form>',
    "broken-address": '<form method="post" action="//[/pay"></form>',
}


@idempotent_view(key=from_form, required=True)
def order(request):
    Group.objects.create(name=Group.objects.count())
    return redirect("/thanks")


@idempotent_view(key=from_form)
def pay(request): ...


@idempotent_view
def by_header(request): ...


@idempotent_view(key=from_form, scope=by_user_or_session)
def subscribe(request):
    return redirect("/thanks")


@idempotent_view(key=from_body("id"))
def inner(request):
    return HttpResponse()


def forward(request):
    return inner(RequestFactory().post("/inner"))


@idempotent_view(mode="at_most_once")
def relay(request):
    return forward(request)


@idempotent_view(key=from_body("id"), mode="at_most_once")
def uncovered(request):
    return HttpResponse()


@idempotent_view
def batch(request):
    return uncovered(RequestFactory().post("/uncovered"))


urlpatterns = [
    *(path(view.__name__, view) for view in (order, pay, by_header, subscribe, forward, relay, batch)),
    *(path(f"pages/{name}", lambda request, html=html: HttpResponse(html), name=name) for name, html in PAGES.items()),
]


@override_settings(ROOT_URLCONF=__name__)
class Forms(TestCase):
    def test_an_order_is_placed_once(self):
        self.client.force_login(User.objects.create())
        assert self.client.post("/order", {"item": "tea"}).status_code == 302
        assert Group.objects.count() == 1

    def test_a_guest_is_served_as_without_a_rehearsal(self):
        assert self.client.post("/subscribe").status_code == 302

    def test_views_make_requests_of_their_own(self):
        self.client.force_login(User.objects.create())
        assert [self.client.post(url).status_code for url in ("/forward", "/relay", "/batch")] == [200] * 3

    def test_pages_are_shown(self):
        with self.assertNumQueries(0):
            assert {self.client.get(f"/pages/{name}").status_code for name in PAGES.keys() - {"async"}} == {200}

    async def test_a_page_is_shown_asynchronously(self):
        assert (await self.async_client.get("/pages/async")).status_code == 200
