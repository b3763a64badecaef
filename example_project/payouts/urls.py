from django.urls import path

from . import views

urlpatterns = [
    path("runs/", views.create_run),
    path("runs/<slug:name>/", views.show_run),
    path("runs/<slug:name>/retry/", views.retry_run),
]
