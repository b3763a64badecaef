from django.contrib.auth.models import Group
from django.contrib.staticfiles.views import serve
from django.urls import path
from rest_framework import routers, serializers, viewsets

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("name",)


class Groups(IdempotencyMixin, viewsets.ModelViewSet):
    queryset = Group.objects.order_by("pk")
    serializer_class = GroupSerializer


class Crashing(Groups):
    """Fails after it has saved."""

    idempotency_policy = IdempotencyPolicy(mode="at_most_once")

    def perform_create(self, serializer):
        serializer.save()
        raise RuntimeError("The carrier is down.")


router = routers.SimpleRouter()
router.register("groups", Groups)
router.register("crashing", Crashing, basename="crashing")
urlpatterns = [*router.urls, path("static/<path:path>", serve, {"insecure": True})]
