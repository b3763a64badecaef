from django.urls import path

from . import views

app_name = "bookshop"

urlpatterns = [
    path("", views.buy, name="buy"),
    path("orders/<slug:pk>/", views.show_order, name="order"),
    path("orders/<slug:pk>/pay/", views.pay, name="pay"),
    path("orders/<slug:pk>/change/", views.change_order, name="change"),
    path("events/", views.stripe_event),
]
