from . import collecting, refunds, saved_cards  # noqa: F401 - the sweeper finds their operations through the URLs

# isort: split

# What the guide shows begins here.
# shop/urls.py
from django.urls import path
from rest_framework.routers import SimpleRouter

from .views import OrderViewSet
from .webhooks import stripe_event

router = SimpleRouter()
router.register("orders", OrderViewSet, basename="shop-order")
urlpatterns = [*router.urls, path("events/", stripe_event)]
# And here it ends.

urlpatterns += [path("orders/<int:pk>/refunds/", refunds.order_refunds)]
