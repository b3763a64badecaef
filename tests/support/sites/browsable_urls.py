from django.contrib.auth.models import Group
from django.contrib.staticfiles.views import serve
from django.urls import path
from rest_framework import routers, serializers, viewsets

from django_idempotency.drf import IdempotencyMixin


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("name",)


class Groups(IdempotencyMixin, viewsets.ModelViewSet):
    queryset = Group.objects.order_by("pk")
    serializer_class = GroupSerializer


router = routers.SimpleRouter()
router.register("groups", Groups)
urlpatterns = [*router.urls, path("static/<path:path>", serve, {"insecure": True})]
