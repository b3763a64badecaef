from django.conf import settings
from django.test import override_settings
from django.urls import include, path
from django.utils.module_loading import import_string
from rest_framework.routers import SimpleRouter

from django_idempotency.urls import protect

from . import refusals, views

router = SimpleRouter()
router.register("orders", views.OrderViewSet)

if settings.NESTED_ROUTER:
    nested = import_string(settings.NESTED_ROUTER)(router, "orders", lookup="order")
    nested.register("parts", views.PartViewSet, basename="part")
    parts = nested.urls
else:
    parts = [path("orders/<order_pk>/parts/", views.PartViewSet.as_view({"post": "create"}))]

urlpatterns = [
    path("pages/order/", views.order_page),
    path("pages/payout/", views.payout_page),
    path(settings.API_PREFIX, include(router.urls + parts)),
]

hooks = [path(f"hooks/{name}/", view.as_view({"post": "create"})) for name, view in refusals.HOOKS.items()]


class Protected:
    # A mode among the arguments would hide the MODE that each comparison sets.
    with override_settings(IDEMPOTENCY={"MODE": "atomic"}):
        urlpatterns = (*protect(urlpatterns), path(settings.API_PREFIX, include(hooks)))
