from django.conf import settings
from django.contrib import admin
from django.urls import include, path

urlpatterns = [
    path("admin/", admin.site.urls),
    path("api/session/", include("rest_framework.urls")),
    path("", include("example_project.payments.urls")),
]

if settings.BANK_URL:
    urlpatterns.append(path("", include("example_project.payouts.urls")))

if settings.STRIPE_API_KEY:
    urlpatterns.append(path("shop/", include("example_project.storefront.urls")))
    urlpatterns.append(path("bookshop/", include("example_project.bookshop.urls")))
