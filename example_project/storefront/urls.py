from django.urls import path
from rest_framework.routers import SimpleRouter

from . import saved_cards  # noqa: F401 - the sweeper finds its operation through the URLs
from .refunds import order_refunds
from .views import OrderViewSet
from .webhooks import stripe_event

router = SimpleRouter()
router.register("orders", OrderViewSet, basename="shop-order")
urlpatterns = [*router.urls, path("orders/<int:pk>/refunds/", order_refunds), path("events/", stripe_event)]
