"""All URLs, and an action whose operation reserves the ETag, from format 6 on."""

from django.db import models
from rest_framework.decorators import action
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.viewsets import GenericViewSet

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from django_idempotency.operations import operation

from . import urls
from .effects import note
from .operations import pay


class Order(models.Model):  # noqa: DJ008 - nothing shows it
    version = models.PositiveIntegerField(default=1)


@operation("shop.ship")
def ship(op, *, order, intent):
    return op.finish(lambda: {"parcel": note(intent, "run")})


class Orders(IdempotencyMixin, PreconditionMixin, GenericViewSet):
    queryset = Order.objects.all()
    idempotency_policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED)

    @action(detail=True, methods=["post"])
    def pay(self, request, pk):
        self.get_object()
        answer = pay(intent=request.headers["Idempotency-Key"])
        return Response(answer.data, status=answer.status)

    @action(detail=True, methods=["post"])
    def ship(self, request, pk):
        order = self.get_object()
        return Response(ship(order=order.pk, intent=request.headers["Idempotency-Key"]).data, status=201)


class Edits(IdempotencyMixin, PreconditionMixin, GenericViewSet):
    queryset = Order.objects.all()

    @action(detail=True, methods=["post"])
    def edit(self, request, pk):
        self.get_object()
        return Response({"edit": note(request.headers["Idempotency-Key"], "run")}, status=201)


router = SimpleRouter()
router.register("edits", Edits, basename="edits")
router.register("orders", Orders)
urlpatterns = router.urls + urls.urlpatterns
