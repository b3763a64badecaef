from django.urls import path

from . import views

urlpatterns = [
    path("payments/", views.pay),
    path("payments/<slug:pk>/refunds/", views.refund),
    path("purchases/", views.buy),
    path("events/", views.stripe_event),
]
