"""Which exceptions are refusals of the project. The generated surroundings play each catcher with each answer."""

import sys
from decimal import InvalidOperation
from functools import wraps
from types import ModuleType

import pytest
from django.contrib.auth.models import User
from django.core import signing
from django.core.cache import cache
from django.core.exceptions import ValidationError
from django.db import OperationalError
from django.db.transaction import TransactionManagementError
from django.http import HttpResponseRedirect, JsonResponse, UnreadablePostError
from rest_framework.exceptions import AuthenticationFailed

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import InProgress
from django_idempotency.http.own_exceptions import is_own_refusal
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import async_function, function, viewset

pytestmark = pytest.mark.wide

MODES = [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED, IdempotencyMode.AT_MOST_ONCE]
ANSWERS = {
    "400": lambda: JsonResponse({}, status=400),
    "200": lambda: JsonResponse({"code": "wrong-pin"}),
    "redirect": lambda: HttpResponseRedirect("/pin/"),
}


class WrongPin(Exception):
    pass


def raised(error, *, cause=None, context=None):
    error.__cause__, error.__context__ = cause, context
    return error


def count_and_raise(error):
    def handler(call):
        effect()
        raise error

    return handler


def catching(view, answer):
    @wraps(view)
    def wrapper(request):
        try:
            return view(request)
        except WrongPin:
            return answer()

    return wrapper


def by_decorator(handler, policy, answer):
    return catching(function(handler, policy), answer)


def by_exception_handler(handler, policy, answer):
    return viewset(handler, policy, get_exception_handler=lambda _: lambda *_: answer())


@pytest.mark.usefixtures("committed")
class TestRequests:
    @pytest.mark.parametrize("catcher", [by_decorator, by_exception_handler])
    def test_the_count_of_wrong_pins_stays_and_only_a_4xx_can_be_corrected(self, site, case, catcher):
        for mode in MODES:
            for name, answer in ANSWERS.items():
                with case(f"{name} in {mode.name}"):
                    site.add(catcher(Handling(count_and_raise(WrongPin()), answers()), {"mode": mode}, answer))
                    first = site.send()
                    assert_replays(site.send(), first)
                    assert rows() == 1
                    corrected = site.send(body={"amount": 2})
                    assert (corrected.status_code, rows()) == ((201, 2) if name == "400" else (422, 1))

    @pytest.mark.parametrize("catcher", [by_decorator, by_exception_handler])
    def test_without_a_write_a_200_is_replayed_only_in_at_most_once_mode(self, site, case, catcher):
        def refuse(call):
            raise WrongPin

        for mode in MODES:
            with case(mode.name):
                handler = Handling(refuse)
                site.add(catcher(handler, {"mode": mode}, ANSWERS["200"]))
                assert [site.send().json() for _ in range(2)] == [{"code": "wrong-pin"}] * 2
                assert handler.entered == (1 if mode is IdempotencyMode.AT_MOST_ONCE else 2)

    def test_each_wrong_signature_is_counted(self, site, mode):
        def verify(call):
            try:
                signing.loads("forged:code")
            except signing.BadSignature:
                effect()
                raise WrongPin from None

        site.add(by_decorator(verify, {"mode": mode}, ANSWERS["400"]))
        assert ([site.send(f"guess-{number}").status_code for number in range(5)], rows()) == ([400] * 5, 5)

    def test_an_outage_that_an_exception_handler_answers_with_400_keeps_the_writes(self, site, mode):
        handler = count_and_raise(raised(WrongPin(), cause=ConnectionError()))
        site.add(by_exception_handler(handler, {"mode": mode, "required": False}, ANSWERS["400"]))
        assert (site.send(None).status_code, rows()) == (400, 1)
        assert (site.send().status_code, rows()) == (400, 2)

    def test_an_outage_stays_a_crash(self, site, case):
        for mode in MODES:
            with case(mode.name):
                handler = count_and_raise(raised(WrongPin(), cause=ConnectionError()))
                site.add(by_decorator(handler, {"mode": mode}, ANSWERS["200"]))
                assert site.send().status_code == 200
                if mode is IdempotencyMode.AT_MOST_ONCE:
                    assert problem(site.send()) == "interrupted"
                else:
                    assert (rows(), records()) == (0, 0)

    def test_rollback_on_exception_still_rolls_back(self, site, mode):
        policy = {"mode": mode, "rollback_on_exception": True}
        site.add(by_decorator(count_and_raise(WrongPin()), policy, ANSWERS["400"]))
        assert (site.send().status_code, rows(), records()) == (400, 0, 0)

    @pytest.mark.parametrize("way", [function, async_function, viewset])
    def test_an_exception_that_nobody_catches_rolls_back(self, site, mode, way):
        site.add(way(count_and_raise(WrongPin()), {"mode": mode}))
        assert (site.send().status_code, rows(), records()) == (500, 0, 0)

    def test_the_traceback_is_logged_if_a_5xx_takes_the_report_of_the_catcher(self, site, mode, caplog):
        def report():
            effect("report")
            return JsonResponse({}, status=500)

        site.add(by_decorator(count_and_raise(WrongPin()), {"mode": mode}, report))
        assert (site.send().status_code, rows(), records()) == (500, 0, 0)
        logged = [each.exc_info[0] for each in caplog.records if each.name == "django_idempotency" and each.exc_info]
        assert logged == [WrongPin]

    @pytest.mark.parametrize("rolls_back_first", [False, True])
    def test_the_clean_up_of_a_decorator_stays_or_is_logged(self, site, mode, caplog, rolls_back_first):
        view = function(count_and_raise(WrongPin()), {"mode": mode, "rollback_on_exception": rolls_back_first})

        def cleaning_up(request):
            try:
                return view(request)
            finally:
                effect("clean-up")

        site.add(cleaning_up)
        assert (site.send().status_code, rows()) == (500, rolls_back_first)
        assert ("the clean-up of a decorator" in caplog.text) is not rolls_back_first

    @pytest.mark.usefixtures("database_cache")
    @pytest.mark.parametrize("rolls_back_first", [False, True])
    @pytest.mark.parametrize("is_caught", [False, True])
    def test_a_5xx_commits_no_debit_and_the_log_names_the_lock_that_it_restores(
        self, site, mode, caplog, is_caught, rolls_back_first
    ):
        policy = {"mode": mode, "endpoint": "shop.pay", "rollback_on_exception": rolls_back_first}
        view = function(count_and_raise(WrongPin()), policy)

        def locking(request):
            cache.add("lock", "taken")
            try:
                return view(request)
            finally:
                cache.delete("lock")

        site.add(catching(locking, lambda: JsonResponse({}, status=502)) if is_caught else locking)
        assert (site.send().status_code, rows(), records()) == (502 if is_caught else 500, 0, 0)
        assert cache.get("lock") == (None if rolls_back_first else "taken")
        facts = ("shop.pay", "written to counts", "middleware", "rollback_on_exception=True")
        assert any(all(fact in message for fact in facts) for message in caplog.messages) is not rolls_back_first

    @pytest.mark.usefixtures("database_cache")
    def test_the_log_does_not_take_the_views_own_use_of_the_cache_for_a_clean_up(self, site, mode, caplog):
        def pay(call):
            cache.set("seen", 1)
            effect()
            raise WrongPin

        site.add(function(pay, {"mode": mode}))
        assert (site.send().status_code, rows()) == (500, 0)
        assert "The rollback has also undone" not in caplog.text

    @pytest.mark.parametrize("chosen", MODES)
    def test_the_catcher_may_show_the_form_again(self, site, chosen):
        view = function(Handling(count_and_raise(WrongPin()), lambda call: JsonResponse({})), {"mode": chosen})

        def showing_again(request):
            try:
                return view(request)
            except WrongPin:
                request.method = "GET"
                return view(request)

        site.add(showing_again)
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (200, 1)


def test_the_chain_of_an_exception_decides(subtests):
    harmless = [KeyError(), ValueError(), User.DoesNotExist(), WrongPin(), ValidationError(""), AuthenticationFailed()]
    of_django = [OperationalError(), TransactionManagementError(), UnreadablePostError()]
    outages = [TimeoutError(), *of_django, InvalidOperation(), InProgress()]
    for link in [*harmless, *outages, ExceptionGroup("", [OSError()])]:
        with subtests.test(type(link).__name__):
            chains = [{"cause": link}, {"context": link}, {"context": raised(KeyError(), cause=link)}]
            verdicts = [is_own_refusal(raised(WrongPin(), **chain), "shop.views.pay") for chain in chains]
            assert verdicts == [link in harmless] * 3


def test_a_chain_with_a_cycle_ends():
    error = WrongPin()
    assert is_own_refusal(raised(error, cause=raised(WrongPin(), context=error)), "shop.views.pay")


def test_the_classes_of_models_libraries_and_outages_are_no_refusals():
    class Unreachable(WrongPin, ConnectionError):
        pass

    class Unavailable(WrongPin):
        status_code = 503

    models = [User.DoesNotExist(), Transfer.DoesNotExist(), Transfer.MultipleObjectsReturned()]
    others = [KeyError(), InvalidOperation(), ValidationError(""), InProgress(), Unreachable(), Unavailable()]
    assert [each for each in [*models, *others] if is_own_refusal(each, "django.views.generic.CreateView")] == []


@pytest.mark.parametrize(
    ("view", "urlconf", "is_own"),
    [("bank.views.pay", "site.urls", True), ("shop.pay", "bank.urls", True), ("shop.pay", "site.urls", False)],
)
def test_an_installed_package_is_the_project_if_it_has_the_view_or_the_urls(
    monkeypatch, settings, view, urlconf, is_own
):
    module = ModuleType("bank.errors")
    module.__file__ = "/srv/venv/lib/python3.15/site-packages/bank/errors.py"
    monkeypatch.setitem(sys.modules, module.__name__, module)
    settings.ROOT_URLCONF = urlconf
    assert is_own_refusal(type("Blocked", (Exception,), {"__module__": module.__name__})(), view) is is_own


FOLDER = '{"url": "file:///srv/shop/pins", "dir_info": {}}'


@pytest.mark.parametrize(
    ("installer", "origin", "base", "guesses"),
    [
        ("uv", FOLDER, "Exception", 1),
        ("conda", FOLDER, "Exception", 0),
        ("uv", '{"url": "file:///wheels/pins-1-py3-none-any.whl", "archive_info": {}}', "Exception", 0),
        ("uv", '{"url": "https://example.com/pins", "vcs_info": {"vcs": "git", "commit_id": "1"}}', "Exception", 0),
        ("uv", None, "Exception", 0),
        ("uv", None, "PermissionDenied", 1),
    ],
    ids=["folder", "conda", "wheel", "git", "index", "PermissionDenied"],
)
def test_an_installed_refusal_keeps_the_count_if_it_is_from_a_folder_or_denies_permission(
    site, committed, tmp_path, monkeypatch, installer, origin, base, guesses
):
    root = tmp_path / "site-packages"
    (metadata := root / "pins-1.dist-info").mkdir(parents=True)
    (root / "pins.py").write_text(f"from django.core.exceptions import PermissionDenied\nclass Wrong({base}): ...")
    (metadata / "RECORD").write_text("pins.py,,\n")
    (metadata / "INSTALLER").write_text(f"{installer}\n")
    if origin:
        (metadata / "direct_url.json").write_text(origin)
    pins = ModuleType("pins")
    pins.__file__ = str(root / "pins.py")
    exec((root / "pins.py").read_text(), vars(pins))
    monkeypatch.setitem(sys.modules, "pins", pins)
    view = function(count_and_raise(pins.Wrong()), {})

    @wraps(view)
    def answering(request):
        try:
            return view(request)
        except pins.Wrong:
            return JsonResponse({}, status=403)

    site.add(answering)
    assert (site.send().status_code, rows()) == (403, guesses)
