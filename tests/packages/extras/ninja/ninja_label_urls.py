"""Operations of Django Ninja that buy a label in AT_MOST_ONCE mode."""

from asgiref.sync import sync_to_async
from django.urls import path
from ninja import NinjaAPI, Schema

from django_idempotency.ninja import idempotent
from tests.support.sites.label_urls import POLICY, buy

api = NinjaAPI(urls_namespace="labels")


class Purchase(Schema):
    shipment: str


@api.post("/labels", response={201: str})
@idempotent(**POLICY)
def labels(request, purchase: Purchase):
    return 201, buy(purchase.shipment)


@api.post("/async-labels", response={201: str})
@idempotent(**POLICY)
async def async_labels(request, purchase: Purchase):
    return 201, await sync_to_async(buy)(purchase.shipment)


urlpatterns = [path("api/", api.urls)]
