"""Operations of Django Ninja that write a row."""

from django.urls import path
from ninja import NinjaAPI

from django_idempotency.ninja import idempotent
from example_project.payments.models import Transfer

api = NinjaAPI(auth=lambda request: request.headers["Authorization"])


@api.post("/deposits")
@idempotent()
def deposit(request):
    return {"row": str(Transfer.objects.create(kind=Transfer.Kind.DEPOSIT).pk)}


@api.post("/async-deposits")
@idempotent()
async def deposit_async(request):
    row = await Transfer.objects.acreate(kind=Transfer.Kind.DEPOSIT)
    return {"row": str(row.pk)}


urlpatterns = [path("api/", api.urls)]
