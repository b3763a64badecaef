from django.urls import path

from . import views

urlpatterns = [
    path("orders/<int:pk>/pay/", views.pay_order),
    path("payments/", views.pay),
    path("payments/<slug:pk>/refunds/", views.refund),
    path("purchases/", views.buy),
    path("events/", views.stripe_event),
]
