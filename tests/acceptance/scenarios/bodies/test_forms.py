"""Forms for people, in plain Django views: shown again until they are right, and sent with another token each time."""

from collections import UserDict
from types import MappingProxyType
from urllib.parse import urlencode

import pytest
from django import forms
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction
from django.http import HttpResponse, HttpResponseRedirect
from django.shortcuts import redirect, render
from django.template import engines, loader
from django.template.response import TemplateResponse
from django.utils.functional import SimpleLazyObject
from rest_framework import serializers
from rest_framework.renderers import BrowsableAPIRenderer, JSONRenderer, TemplateHTMLRenderer
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import Decision, IdempotencyMode, OutcomeRules
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import WAYS, Reply
from tests.support.sending.multipart import multipart

pytestmark = pytest.mark.usefixtures("committed")

FORM = "application/x-www-form-urlencoded"


class Order(forms.Form):
    amount = forms.IntegerField()


def page(request, form, status=200, **context):
    template = engines["django"].from_string("{{ form }}{{ transfers.count }}")
    return TemplateResponse(request, template, {"form": form, "transfers": Transfer.objects, **context}, status=status)


@pytest.mark.parametrize("status", [200, 422])
def test_a_form_that_is_shown_again_with_errors_can_be_corrected_under_its_key(site, mode, status):
    kept = int(status == 422)

    def order(request):
        form = Order(request.POST)
        if form.is_valid() or status == 422:
            effect()
        return page(request, form, 200 if form.is_valid() else status)

    site.add(idempotent_view(mode=mode, endpoint="order")(order))
    assert site.send(body=b"amount=ten", content_type=FORM).status_code == status
    assert (rows(), records()) == (kept, kept)
    first = site.send(body=b"amount=10", content_type=FORM)
    assert first.status_code == 200
    assert_replays(site.send(body=b"amount=10", content_type=FORM), first)
    assert (rows(), records()) == (kept + 1, 1)


@pytest.mark.wide
def test_a_page_with_errors_that_rolls_back_another_database_leaves_the_key_free(site, in_atomic_requests, other, mode):
    def order(request):
        form = Order(request.POST)
        effect()
        transaction.set_rollback(not form.is_valid(), using=other)
        return page(request, form)

    in_atomic_requests(True, other)
    site.add(idempotent_view(mode=mode, endpoint="order")(order))
    assert (site.send(body=b"amount=ten", content_type=FORM).status_code, rows(), records()) == (200, 0, 0)
    assert (site.send(body=b"amount=10", content_type=FORM).status_code, rows(), records()) == (200, 1, 1)


def test_a_view_in_phased_mode_may_show_it_before_its_operation(site):
    def order(request):
        form = Order(request.POST)
        assert not form.is_valid()
        return page(request, form)

    site.add(idempotent_view(mode=IdempotencyMode.PHASED, endpoint="order")(order))
    assert site.send(body=b"amount=ten", content_type=FORM).status_code == 200
    assert records() == 0


def test_a_view_that_calls_another_system_redirects_too(site):
    """A replay must be what the first click got, also where Django's redirect cannot be changed."""
    pay = operation("forms.pay")(lambda op: op.finish(lambda: None, status=302, headers=[("Location", "/thanks/")]))

    def order(request):
        pay()
        return redirect("/elsewhere/")

    site.add(idempotent_view(mode=IdempotencyMode.PHASED, endpoint="order")(order))
    first = site.send(body=b"amount=10", content_type=FORM)
    assert (first.status_code, first.headers["Location"]) == (302, "/thanks/")
    assert_replays(site.send(body=b"amount=10", content_type=FORM), first)


@pytest.mark.parametrize("atomic_requests", [True, False], ids=["ATOMIC_REQUESTS", ""])
def test_a_form_whose_error_the_database_found_leaves_the_key_free(site, in_atomic_requests, mode, atomic_requests):
    """Its template may query, as it may without a key, where Django renders it behind the transaction."""
    in_atomic_requests(atomic_requests)
    taken = effect()

    def order(request):
        form = Order(request.POST)
        try:
            Transfer(pk=taken.pk, kind=Transfer.Kind.DEPOSIT).save(force_insert=True)
        except IntegrityError:
            form.add_error(None, "There is one already.")
        return page(request, form)

    site.add(idempotent_view(mode=mode, endpoint="order")(order))
    response = site.send(body=b"amount=10", content_type=FORM)
    assert (response.status_code, b"There is one already." in response.content) == (200, True)
    assert (rows(), records()) == (1, 0)


def test_a_form_whose_error_was_undone_by_a_block_of_the_view_leaves_the_key_free(site, mode):
    Group.objects.create(name="taken")

    def order(request):
        form = Order(request.POST)
        try:
            with transaction.atomic():
                Group.objects.create(name="taken")
        except IntegrityError:
            form.add_error(None, "There is one already.")
        return page(request, form)

    site.add(idempotent_view(mode=mode, endpoint="order")(order))
    assert site.send(body=b"amount=10", content_type=FORM).status_code == 200
    assert records() == 0


@pytest.mark.full
def test_a_redirect_that_refuses_leaves_the_key_free_if_the_policy_says_so(site, mode):
    """The guide shows this for a page that asks for an address."""
    answers = [HttpResponseRedirect("/address/", status=303), HttpResponseRedirect("/thanks/")]
    rules = OutcomeRules(by_status={303: Decision.RELEASE})
    site.add(idempotent_view(mode=mode, endpoint="order", outcomes=rules)(lambda request: answers.pop(0)))
    locations = [site.send(body=b"amount=10", content_type=FORM).headers["Location"] for _ in range(3)]
    assert locations == ["/address/", "/thanks/", "/thanks/"]


class Note(forms.Form):
    note = forms.CharField()


def test_a_page_with_errors_in_one_of_several_forms_leaves_the_key_free(site):
    def checkout(request):
        shown = {"order": Order(request.POST), "note": Note(request.POST)}
        if {form.is_valid() for form in shown.values()} == {True}:
            effect()
        return TemplateResponse(request, engines["django"].from_string("{{ forms }}"), {"forms": shown})

    site.add(idempotent_view(endpoint="checkout")(checkout))
    assert site.send(body=b"amount=10", content_type=FORM).status_code == 200
    assert site.send(body=b"amount=10&note=hello", content_type=FORM).status_code == 200
    assert rows() == 1


def test_a_page_of_the_rest_framework_with_errors_leaves_the_key_free(site, templates):
    templates["order.html"] = "{{ serializer.errors }}"

    class Amount(serializers.Serializer):
        amount = serializers.IntegerField()

    class Page(IdempotencyMixin, APIView):
        renderer_classes = (type("Fragment", (TemplateHTMLRenderer,), {"format": "fragment"}),)
        template_name = "order.html"

        def post(self, request):
            serializer = Amount(data=request.data)
            if serializer.is_valid():
                effect()
            return Response({"serializer": serializer})

    site.add(Page.as_view())
    assert b"valid integer" in site.send(body=b"amount=ten", content_type=FORM).content
    assert site.send(body=b"amount=10", content_type=FORM).status_code == 200
    assert rows() == 1


@pytest.mark.full
def test_the_browsable_api_is_no_such_page(site):
    class Bare(BrowsableAPIRenderer):
        def render(self, *arguments, **named):
            return "a page"

    class Import(IdempotencyMixin, APIView):
        renderer_classes = (Bare, JSONRenderer)

        def post(self, request):
            return Response({"skipped": Order({"amount": "ten"}).errors})

    site.add(Import.as_view())
    assert (site.send().status_code, records()) == (200, 1)


@pytest.mark.wide
def test_a_page_whose_form_is_valid_is_recorded_although_nothing_was_written(site):
    """The view may have sent a mail."""

    def order(request):
        form = Order(request.POST)
        assert form.is_valid()
        return page(request, form)

    site.add(idempotent_view(endpoint="order")(order))
    first = site.send(body=b"amount=10", content_type=FORM)
    assert_replays(site.send(body=b"amount=10", content_type=FORM), first)


def test_a_page_that_has_saved_something_is_recorded_whatever_else_is_on_it(site, mode):
    """Such as another form, which the user has not filled in. To release the key would undo what was saved."""
    if connection.vendor != "postgresql":
        pytest.skip("no other database can tell whether something was written")

    def profile(request):
        order, note = Order(request.POST), Note(request.POST)
        if note.is_valid() and not order.is_valid():
            effect()
        return page(request, order, note=note)

    site.add(idempotent_view(mode=mode, endpoint="profile")(profile))
    first = site.send(body=b"note=hello", content_type=FORM)
    assert (first.status_code, rows()) == (200, 1)
    assert_replays(site.send(body=b"note=hello", content_type=FORM), first)


@pytest.mark.wide
def test_a_page_that_has_written_to_a_table_named_like_that_of_the_keys_is_recorded(site):
    """Many projects have one from the time before this package."""
    if connection.vendor != "postgresql":
        pytest.skip("no other database can tell whether something was written")

    def remember(request):
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO idempotency_key_old VALUES ('old')")
        form = Order(request.POST)
        assert not form.is_valid()
        return page(request, form)

    site.add(idempotent_view(endpoint="remember")(remember))
    with connection.cursor() as cursor:
        cursor.execute("CREATE TEMPORARY TABLE idempotency_key_old (key text)")
        first, again = (site.send(body=b"note=hello", content_type=FORM) for _ in range(2))
        cursor.execute("DROP TABLE idempotency_key_old")
    assert_replays(again, first)


def test_a_page_that_has_saved_a_part_of_a_file_and_shows_errors_for_the_rest_is_recorded(site, mode):
    """The page says how many rows were saved, so they must not be undone."""
    if connection.vendor != "postgresql":
        pytest.skip("no other database can tell whether something was written")

    def import_rows(request):
        form = Order(request.POST)
        if form.is_valid():
            effect()
            form.add_error("amount", "One row is saved. The other one has no amount.")
        return page(request, form)

    site.add(idempotent_view(mode=mode, endpoint="import")(import_rows))
    first = site.send(body=b"amount=10", content_type=FORM)
    assert (first.status_code, rows()) == (200, 1)
    assert_replays(site.send(body=b"amount=10", content_type=FORM), first)


@pytest.mark.full
def test_a_page_that_has_written_to_another_database_is_recorded(site, mode, in_atomic_requests, other):
    if connection.vendor != "postgresql":
        pytest.skip("no other database can tell whether something was written")

    def import_rows(request):
        form = Order(request.POST)
        form.add_error(None, "One row is saved. The other one has no amount.")
        Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
        return page(request, form)

    in_atomic_requests(True, other)
    site.add(idempotent_view(mode=mode, endpoint="import")(import_rows))
    first = site.send(body=b"amount=10", content_type=FORM)
    assert (first.status_code, rows()) == (200, 1)
    assert_replays(site.send(body=b"amount=10", content_type=FORM), first)


def test_a_page_that_has_queued_a_task_is_recorded(site, mode):
    """The page says who is invited, so the hook that invites them must run."""
    invited = []

    def invite(request):
        form = Order(request.POST)
        form.add_error(None, "One person is invited. The other one has no address.")
        transaction.on_commit(lambda: invited.append(form.cleaned_data["amount"]))
        return page(request, form)

    site.add(idempotent_view(mode=mode, endpoint="invite")(invite))
    first = site.send(body=b"amount=10", content_type=FORM)
    assert_replays(site.send(body=b"amount=10", content_type=FORM), first)
    assert invited == [10]


@pytest.mark.wide
def test_a_task_that_was_queued_in_front_of_the_view_is_no_such_task(site, in_atomic_requests):
    @idempotent_view(endpoint="order")
    def order(request):
        form = Order(request.POST)
        return page(request, form, 201 if form.is_valid() else 200)

    def audited(request):
        transaction.on_commit(lambda: None)
        return order(request)

    in_atomic_requests(True)
    site.add(audited)
    assert (site.send(body=b"amount=", content_type=FORM).status_code, records()) == (200, 0)
    assert (site.send(body=b"amount=10", content_type=FORM).status_code, records()) == (201, 1)


def test_a_call_of_a_view_without_a_key_is_no_such_task(site, rf):
    """That view counts its request in a hook."""

    def order(request):
        api = WAYS["function"](Handling(lambda call: Reply(400)), {"required": False})
        form = Order(request.POST)
        form.add_error(None, api(rf.post("/")).reason_phrase)
        assert records() == 1, "the key is claimed"
        return page(request, form)

    site.add(idempotent_view(endpoint="order")(order))
    assert (site.send(body=b"amount=10", content_type=FORM).status_code, records()) == (200, 0)


@pytest.mark.parametrize("way", ["viewset", "function"])
@pytest.mark.parametrize(
    ("encode", "token"), [("urlencoded", "csrfmiddlewaretoken"), ("multipart", "h-captcha-response")]
)
def test_the_token_of_a_reloaded_page_is_no_content(site, way, encode, token):
    def fields(**fields):
        body, content_type = multipart(fields.items()) if encode == "multipart" else (urlencode(fields).encode(), FORM)
        return {"body": body, "content_type": content_type}

    site.add(WAYS[way](Handling(lambda call: Reply(201, {"memo": effect().memo})), {}))
    first = site.send(**fields(amount="10", **{token: "one"}))
    assert first.status_code == 201
    assert_replays(site.send(**fields(amount="10", **{token: "another"})), first)
    assert problem(site.send(**fields(amount="11", **{token: "one"}))) == "key-reused"


def test_a_form_that_the_view_has_not_validated_does_not_undo_what_another_one_saved(site, mode):
    """Its errors are those of a form that the user has not sent. The saved one is shown anew, so it has none."""

    def settings_of_a_user(request):
        order, note = Order(request.POST or None), Note(request.POST or None)
        if "note" in request.POST and note.is_valid():
            effect()
            note = Note()
        return page(request, order, note=note)

    site.add(idempotent_view(mode=mode, endpoint="settings")(settings_of_a_user))
    first = site.send(body=b"note=hello", content_type=FORM)
    assert (first.status_code, rows()) == (200, 1)
    assert_replays(site.send(body=b"note=hello", content_type=FORM), first)


@pytest.mark.wide
@pytest.mark.parametrize(("shown", "recorded"), [("errors", 0), ("an ignored form", 1), ("errors in a mail", 1)])
def test_only_the_validated_forms_of_the_page_that_render_returns_count(site, templates, shown, recorded):
    templates["order.html"] = "{{ form.errors }}"

    def order(request):
        form = Order(request.POST)
        if shown != "an ignored form":
            form.is_valid()
        if shown == "errors in a mail":
            loader.render_to_string("order.html", {"form": form}, request)
            return HttpResponse("Somebody will call you.")
        return render(request, "order.html", {"form": form})

    site.add(idempotent_view(endpoint="order")(order))
    assert (site.send(body=b"amount=ten", content_type=FORM).status_code, records()) == (200, recorded)


@pytest.mark.wide
def test_an_async_view_can_show_errors_by_render(site, templates):
    templates["order.html"] = "{{ form.errors }}"

    async def order(request):
        form = Order(request.POST)
        form.is_valid()
        return render(request, "order.html", {"form": form})

    site.add(idempotent_view(endpoint="order")(order))
    assert (site.send(body=b"amount=ten", content_type=FORM).status_code, records()) == (200, 0)


def test_a_page_may_have_an_object_that_its_template_does_not_need(site):
    def find():
        raise Transfer.DoesNotExist

    site.add(idempotent_view(endpoint="lazy")(lambda request: page(request, None, last=SimpleLazyObject(find))))
    assert site.send().status_code == 200


def test_a_page_may_show_a_dictionary_whose_items_are_attributes(site):
    """It may also iterate over something else than its keys, as the lists of Stripe do."""
    chart = type("Chart", (dict,), {"__iter__": lambda self: iter(self["values"])})(labels=["May"], values=[1])
    chart.__dict__ = chart
    site.add(idempotent_view(endpoint="chart")(lambda request: page(request, None, chart=chart)))
    assert site.send().status_code == 200


@pytest.mark.wide
def test_a_page_may_have_a_mapping_that_computes_its_values(site):
    class Rates(UserDict):
        def __getitem__(self, currency):
            raise ConnectionError

    site.add(idempotent_view(endpoint="rates")(lambda request: page(request, None, rates=Rates(EUR=None))))
    first = site.send()
    assert first.status_code == 200
    assert_replays(site.send(), first)


def test_a_page_may_show_a_tree_whose_branches_know_their_parent(site):
    root = {"name": "root", "children": []}
    root["children"].append({"name": "branch", "parent": root})
    site.add(idempotent_view(endpoint="tree")(lambda request: page(request, None, tree=root)))
    assert site.send().status_code == 200


def test_a_search_form_does_not_undo_what_was_saved(site, mode):
    """It is bound to the query string, and a page that was sent by POST has none."""

    def notes(request):
        search = Note(request.GET)
        search.is_valid()
        effect()
        return page(request, search)

    site.add(idempotent_view(mode=mode, endpoint="notes")(notes))
    assert (site.send(body=b"amount=10", content_type=FORM).status_code, rows()) == (200, 1)


@pytest.mark.wide
@pytest.mark.parametrize("mapping", [dict, MappingProxyType])
def test_the_errors_of_a_deleted_row_do_not_release_the_key(site, mapping):
    """A release would undo what the formset has saved. This view saves nothing, or PostgreSQL would seal it anyway."""

    class Row(Order):
        def clean(self):
            return mapping(self.cleaned_data)

    def edit(request):
        orders = forms.formset_factory(Row, can_delete=True)(request.POST)
        assert (orders.is_valid(), orders.forms[0].is_valid()) == (True, False)
        return page(request, orders, rows=orders.forms)

    site.add(idempotent_view(endpoint="edit")(edit))
    body = b"form-TOTAL_FORMS=1&form-INITIAL_FORMS=1&form-0-DELETE=on"
    first = site.send(body=body, content_type=FORM)
    assert_replays(site.send(body=body, content_type=FORM), first)


@pytest.mark.wide
@pytest.mark.parametrize("by", ["formset", "row"])
def test_a_formset_that_refuses_a_deletion_leaves_the_key_free(site, by):
    class Orders(forms.formset_factory(Order, can_delete=True)):
        def clean(self):
            for row in self.deleted_forms:
                if by == "formset":
                    raise forms.ValidationError("This order is in use.")
                row.add_error("DELETE", "This order is in use.")

    def edit(request):
        orders = Orders(request.POST)
        if orders.is_valid():
            effect()
        return page(request, orders)

    site.add(idempotent_view(endpoint="edit")(edit))
    body = b"form-TOTAL_FORMS=1&form-INITIAL_FORMS=1&form-0-amount=10"
    assert site.send(body=body + b"&form-0-DELETE=on", content_type=FORM).status_code == 200
    assert (rows(), records()) == (0, 0)
    first = site.send(body=body, content_type=FORM)
    assert_replays(site.send(body=body, content_type=FORM), first)
    assert rows() == 1


@pytest.mark.wide
def test_a_form_may_clean_its_data_to_something_else_than_a_dictionary(site):
    class Amount(Order):
        def clean(self):
            return self.cleaned_data["amount"]

    def order(request):
        form = Amount(request.POST, prefix="order")
        assert form.is_valid()
        return page(request, form)

    site.add(idempotent_view(endpoint="order")(order))
    first = site.send(body=b"order-amount=10", content_type=FORM)
    assert first.status_code == 200
    assert_replays(site.send(body=b"order-amount=10", content_type=FORM), first)


@pytest.mark.parametrize("chosen", ["atomic", "at_most_once"])
def test_a_page_that_shows_only_the_rejected_rows_of_a_file_cannot_be_corrected(site, templates, chosen):
    templates["rejected.html"] = "{{ rejected.0.errors }}"

    def pay_out(request):
        effect()
        row = forms.Form({"amount": "x"})
        row.add_error(None, "This is no amount.")
        return render(request, "rejected.html", {"rejected": [row]})

    site.add(idempotent_view(mode=chosen, endpoint="pay_out")(pay_out))
    assert ([site.send(body={"time": time}).status_code for time in (1, 2)], rows()) == ([200, 422], 1)
