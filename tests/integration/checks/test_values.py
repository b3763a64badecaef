"""The warning about annotations that name a class which does not come back."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NewType, TypedDict
from unittest.mock import patch

import pytest
from django.contrib.auth.models import User
from django.core.checks import run_checks

from django_idempotency import functions, register_type
from django_idempotency.checks.ids import short_id
from django_idempotency.functions import once
from django_idempotency.operations import Answer, Op, operation
from tests.support.processes.inside_command import run_inside

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("own_types")]


class Verdict(Enum):
    DECLINED = "declined"


class Report(TypedDict):
    verdict: Verdict
    earlier: "list[Report]"


@dataclass
class Review:
    verdicts: tuple[Verdict, ...]


@pytest.fixture(autouse=True)
def own_functions():
    assert warned() == []  # This imports the functions of the project, which must stay registered.
    with patch.dict(functions._functions):
        yield


def declare(annotation):
    @once(key="{order}", name="shop.judge")
    def judge(order: "NotImported") -> annotation: ...  # type: ignore[name-defined]  # noqa: F821


def warned():
    messages = [each for each in run_checks(tags=["idempotency"], databases=[]) if short_id(each) == "W062"]
    return [each.msg.partition("declared with ")[2].partition(",")[0] for each in messages if each.obj == "shop.judge"]


@pytest.mark.parametrize(
    "annotation",
    [Verdict, "Verdict | None", dict[Verdict, list[Verdict]], Literal[Verdict.DECLINED], Report, NewType("V", Verdict)],
)
def test_an_enum_in_a_result_is_reported_until_it_is_registered(annotation):
    declare(annotation)
    assert warned() == ["Verdict"]
    register_type(Verdict, "shop.verdict")
    assert warned() == []


def test_each_class_that_is_converted_or_refused_is_reported():
    declare(tuple[User, set[int], Counter[int], Review])
    assert warned() == ["User", "set", "Counter", "Review", "tuple"]


def test_the_fields_of_a_registered_dataclass_are_checked():
    register_type(Review, "shop.review")
    declare(Review)
    assert warned() == ["Verdict"]


@pytest.mark.parametrize(
    "annotation", [None, Any, object, Mapping[int, Sequence[Decimal | None]], Annotated[str, Verdict], "NotImported"]
)
def test_what_comes_back_or_is_unknown_is_not_reported(annotation):
    declare(annotation)
    assert warned() == []


@pytest.mark.usefixtures("no_operations")
def test_the_parameters_of_an_operation_are_checked():
    @once(key="{order}")
    @operation("shop.judge")
    def judge(op: Op, *, order, verdict: Verdict) -> Answer:
        return op.finish(dict)

    assert warned() == ["Verdict"]


def test_only_the_command_check_imports_the_tasks_of_an_app(tmp_path, monkeypatch, settings):
    (tmp_path / "judges").mkdir()
    (tmp_path / "judges/tasks.py").write_text(f"from {__name__} import Verdict, declare\ndeclare(Verdict)")
    monkeypatch.syspath_prepend(tmp_path)
    settings.INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency", "judges"]
    assert warned() == []
    assert run_inside("test", run_inside, "check", warned) == []
    assert run_inside("check", warned) == ["Verdict"]
