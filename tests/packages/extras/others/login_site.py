"""A project with the URLs of common packages for logins under ``protect()``. It prints what it finds, as JSON."""

import json

import django
from django.conf import settings
from django.core.management import call_command
from django.test import Client
from django.urls import include, path

APPS = """django.contrib.auth django.contrib.contenttypes django.contrib.sessions rest_framework.authtoken
allauth allauth.account allauth.headless allauth.socialaccount allauth.usersessions oauth2_provider social_django
django_idempotency"""
URLS = """allauth.urls allauth.headless.urls dj_rest_auth.urls dj_rest_auth.registration.urls djoser.urls
djoser.urls.authtoken djoser.urls.jwt djoser.social.urls social_django.urls"""

urlpatterns = []


def main():
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=APPS.split(),
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "allauth.account.middleware.AccountMiddleware",
        ],
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="for tests",
    )
    django.setup()
    call_command("migrate", verbosity=0, skip_checks=True)

    from django.contrib.auth.models import User
    from oauth2_provider.urls import base_urlpatterns
    from oauth2_provider.views import ProtectedResourceView

    from django_idempotency.models import IdempotencyKey
    from django_idempotency.urls import protect
    from django_idempotency.urls.discovery.endpoints import find_endpoints

    class Orders(ProtectedResourceView):
        def post(self, request): ...

    packages = [path(f"{module}/", include(module)) for module in URLS.split()]
    urlpatterns.extend(
        protect([*packages, *base_urlpatterns, path("orders/", Orders.as_view())], mode="atomic", strict=True)
    )
    ann = {"username": "ann", "password": "secret"}
    User.objects.create_user(**ann)
    login = Client().post("/djoser.urls.authtoken/token/login/", ann, headers={"Idempotency-Key": "k"})
    protected = {each.url for each in find_endpoints() if each.is_protected}
    print(
        json.dumps({"login": login.json(), "records": IdempotencyKey.objects.count(), "protected": sorted(protected)})
    )


if __name__ == "__main__":
    main()
