"""A project with one order, whose viewset has the actions of a program. It must run on each release from 0.5.0 on."""

from contextlib import nullcontext, suppress
from functools import partial

from concurrency.fields import AutoIncVersionField
from django.db import models, transaction
from rest_framework.decorators import action
from rest_framework.exceptions import ValidationError
from rest_framework.response import Response
from rest_framework.serializers import ModelSerializer
from rest_framework.viewsets import ModelViewSet

from django_idempotency import IdempotencyError, IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from django_idempotency.functions import once
from django_idempotency.operations import Declined, operation

from .programs import FAILURES, SUCCESSES, WAYS_TO_PAY, Operation


class Row(models.Model):
    status = models.CharField(max_length=40, default="open")
    note = models.CharField(max_length=40, default="new")

    class Meta:
        abstract = True
        app_label = "shop"

    def __str__(self):
        return self.note


class Order(Row):
    version = models.PositiveIntegerField(default=1)


class GiftOrder(Order):
    class Meta:
        app_label = "shop"


class ConcurrentOrder(Row):
    version = AutoIncVersionField()


class Related(Row):
    pass


ORDERS = {"integer": Order, "inherited": GiftOrder, "django-concurrency": ConcurrentOrder}

calls = {}
"""What the bank and the mail server have done, by the key that they got."""
timed_out = set()
unfinished = {}
"""For each operation whose last call has timed out: its name, by its label."""


def write(how, model, field, text, order=None):
    rows = ORDERS[model].objects.filter(pk=1)
    if how == "compare and set":
        rows.filter(version=order.version).update(**{field: text}, version=order.version + 1)
    elif how == "update rows":
        rows.update(**{field: text})
    elif how == "related row":
        Related.objects.create(note=text)
    elif how == "another order":
        ORDERS[model].objects.create()
    else:
        order = rows.get() if how == "save by id" else order
        setattr(order, field, text)
        order.save(update_fields=[field] if how == "save fields" else None)


def call_outside(name, label, answer, key):
    if not answer.endswith("declines"):
        calls[key] = label
    if answer.startswith("times out") and key not in timed_out:
        timed_out.add(key)
        unfinished[label] = name
        raise TimeoutError
    unfinished.pop(label, None)
    if answer.endswith("declines"):
        raise Declined


def declare(name):
    @operation(f"shop.{name}", downstream_takes_keys=True)
    def run(op, *, label, model, first_phase, answer, last_phase):
        if first_phase:
            op.phase("begin", partial(write, first_phase, model, "status", f"{label} pending"))
        try:
            op.call("send", partial(call_outside, name, label, answer))
        except Declined:
            return op.finish(partial(write, last_phase, model, "status", f"{label} declined"), status=402)
        return op.finish(partial(write, last_phase, model, "status", f"{label} done"), status=201)

    return run


OPERATIONS = {name: declare(name) for name in (*WAYS_TO_PAY, "mail")}
ONCE = {name: once(key="{label}")(run) for name, run in OPERATIONS.items()}


def start_operation(step, plan, model, request):
    """Return whether a payment was declined."""
    if plan.mode == "PHASED" and step.is_payment:
        run, label = OPERATIONS[step.name], request.headers["Idempotency-Key"]
    else:
        run, label = ONCE[step.name], request.headers["Move"] if step.key == "click" else plan.name
    arguments = {"first_phase": step.first_phase, "answer": step.answer, "last_phase": step.last_phase}
    with suppress(IdempotencyError, TimeoutError) if step.swallows_timeout else nullcontext():
        return run(label=f"{step.name} {label}", model=model, **arguments).status == 402 and step.is_payment
    return False


def answer(ending, view, order):
    if ending == "raise 400":
        raise ValidationError
    if ending == "raise 500":
        raise RuntimeError
    if ending.startswith("return"):
        return Response(status=int(ending.split()[1]))
    if ending == "show version":
        return Response({"version": order.version})
    data = view.get_serializer(view.get_object() if ending == "show loaded again" else order).data
    return Response({"message": "Done.", "order": data} if ending == "show nested" else data)


def take_steps(plan, model, view, request):
    order = view.get_object()
    for number, step in enumerate(plan.steps):
        text = f"move {request.headers['Move']} step {number}"
        if isinstance(step, Operation):
            if start_operation(step, plan, model, request):
                return Response(status=402)
        elif step == "refresh":
            order.refresh_from_db()
        elif step == "save on commit":
            transaction.on_commit(partial(write, "save", model, "note", f"{text} hook", order))
        elif step == "partial_update":
            view.partial_update(request)
        elif step not in SUCCESSES + FAILURES:
            write(step, model, "note", text, order)
    return answer(plan.steps[-1], view, order)


def build_viewset(model, plan=None):
    @action(detail=True, methods=["post"])
    def act(view, request, pk):
        with transaction.atomic() if plan.transaction == "action" else nullcontext():
            return take_steps(plan, model, view, request)

    meta = type("Meta", (), {"model": ORDERS[model], "fields": ["status", "note", "version"]})
    serializer = type("Serializer", (ModelSerializer,), {"Meta": meta})
    attributes = {"queryset": ORDERS[model].objects.all(), "serializer_class": serializer, "act": act}
    if not (plan and plan.mode):
        return type("Orders", (PreconditionMixin, ModelViewSet), attributes)
    attributes["idempotency_policy"] = IdempotencyPolicy(mode=IdempotencyMode[plan.mode])
    return type("Orders", (IdempotencyMixin, PreconditionMixin, ModelViewSet), attributes)
