"""A generic viewset for the example's accounts, with the mixins and attributes that a test chooses."""

from rest_framework.routers import SimpleRouter
from rest_framework.serializers import IntegerField, ModelSerializer
from rest_framework.test import APIClient
from rest_framework.viewsets import ModelViewSet

from example_project.payments.models import Account


class AccountSerializer(ModelSerializer[Account]):
    version = IntegerField(required=False)

    class Meta:
        model = Account
        fields = ("id", "name", "version")


class Accounts(ModelViewSet[Account]):
    queryset = Account.objects.all()
    serializer_class = AccountSerializer

    def get_queryset(self):
        return super().get_queryset().filter(owner_id=self.request.user.pk)

    def perform_create(self, serializer):
        serializer.save(owner=self.request.user, currency="EUR")


def routes(*mixins, **attributes):
    router = SimpleRouter()
    router.register("accounts", type("Accounts", (*mixins, Accounts), attributes))
    return router.urls


def serve(settings, user, patterns):
    """Return a function that sends a request as this user."""
    settings.ROOT_URLCONF = type("Site", (), {"urlpatterns": patterns})

    def send(method, pk=None, data=None, *, key="one", **headers):
        client = APIClient()
        client.force_authenticate(user)
        headers = {"Idempotency-Key": key} | {name.replace("_", "-"): value for name, value in headers.items()}
        url = f"/accounts/{pk}/" if pk else "/accounts/"
        return getattr(client, method)(url, data or {"name": "new"}, format="json", headers=headers)

    return send
