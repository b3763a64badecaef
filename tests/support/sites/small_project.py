"""One viewset in a web worker of its own: ``python small_project.py VARIANT DATABASE STEP``.

DATABASE is its settings as JSON. The step is "setup", "start", the command "check" or "migrate", or a number of
requests with one key. The last line of the output has their responses, the lines that the worker has imported of the
variant's package, and all modules.

If WITH_ADMIN is set in the environment, the project has Django's admin and its URLs.
"""

import io
import json
import os
import sys
from pathlib import Path
from uuid import uuid4

import django
from django.conf import settings

APPS = {
    "unprotected": None,
    "django_idempotency": "django_idempotency",
    "drf-idempotency": "drf_idempotency",
    "drf-idempotencykey": "drf_idempotencykey",
}

ADMIN_APPS = ["django.contrib.admin", "django.contrib.messages", "django.contrib.sessions"]
ADMIN_MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
ADMIN_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
ADMIN_TEMPLATES = {
    "BACKEND": "django.template.backends.django.DjangoTemplates",
    "APP_DIRS": True,
    "OPTIONS": {"context_processors": ADMIN_PROCESSORS},
}

urlpatterns = []


def set_up(variant, database):
    settings.configure(
        ALLOWED_HOSTS=["shop"],
        DATABASES={"default": database},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "rest_framework"],
        MIDDLEWARE=["drf_idempotency.middleware.IdempotencyMiddleware"] if variant == "drf-idempotency" else [],
        ROOT_URLCONF=__name__,
        SECRET_KEY="not secret",
    )
    if APPS[variant]:
        settings.INSTALLED_APPS += [APPS[variant]]
    if os.environ.get("WITH_ADMIN"):
        settings.INSTALLED_APPS += ADMIN_APPS
        settings.MIDDLEWARE += ADMIN_MIDDLEWARE
        settings.TEMPLATES = [ADMIN_TEMPLATES]
        settings.STATIC_URL = "/static/"
    django.setup()


def start(variant, database):
    set_up(variant, database)

    from django.core.wsgi import get_wsgi_application

    application = get_wsgi_application()
    add_viewset(find_mixins(variant))
    if os.environ.get("WITH_ADMIN"):
        add_admin()
    return application


def add_admin():
    from django.contrib import admin
    from django.urls import path

    urlpatterns.append(path("admin/", admin.site.urls))


def find_mixins(variant):
    if variant == "django_idempotency":
        from django_idempotency.drf import IdempotencyMixin

        return [IdempotencyMixin]
    if variant == "drf-idempotencykey":
        from drf_idempotencykey.mixins import DrfIdempotencyKeyMixin

        return [DrfIdempotencyKeyMixin]
    return []


def add_viewset(mixins):
    from django.contrib.auth.models import Group, User
    from rest_framework import authentication, response, routers, viewsets

    class Authentication(authentication.BaseAuthentication):
        def authenticate(self, request):
            return User.objects.get_or_create(username="caller")[0], None

    class Groups(*mixins, viewsets.ViewSet):
        authentication_classes = (Authentication,)

        def create(self, request):
            return response.Response({"id": Group.objects.create(name=uuid4().hex).pk}, status=201)

    router = routers.SimpleRouter()
    router.register("groups", Groups, basename="group")
    urlpatterns.extend(router.urls)


def post(application, key, address="/groups/"):
    environ = {
        "REQUEST_METHOD": "POST",
        "PATH_INFO": address,
        "HTTP_IDEMPOTENCY_KEY": key,
        "CONTENT_TYPE": "application/json",
        "CONTENT_LENGTH": "2",
        "wsgi.input": io.BytesIO(b"{}"),
    }
    return send(application, environ)


def get(application, address):
    return send(application, {"REQUEST_METHOD": "GET", "PATH_INFO": address, "wsgi.input": io.BytesIO()})


def send(application, environ):
    answer = application(environ | {"HTTP_HOST": "shop", "wsgi.url_scheme": "http"}, lambda status, headers: None)
    answer.close()
    return [answer.status_code, answer.content.decode()]


def count_lines(package):
    modules = [module for name, module in sys.modules.items() if name.partition(".")[0] == package]
    return sum(Path(module.__file__).read_bytes().count(b"\n") for module in modules)


def main(variant, database, step):
    application = (set_up if step == "setup" else start)(variant, json.loads(database))
    if step in ("check", "migrate"):
        from django.core.management import call_command

        call_command(step, verbosity=0)
    key = str(uuid4())
    answers = [post(application, key) for _ in range(int(step) if step.isdigit() else 0)]
    if not os.environ.get("WITHOUT_REPORT"):  # Its instructions would be counted as those of the package.
        report = {"answers": answers, "lines": count_lines(APPS[variant]), "modules": [*sys.modules]}
        print(json.dumps(report), flush=True)
    os._exit(0)  # The end of a worker is no part of its start.


if __name__ == "__main__":
    del sys.path[0]  # The helpers beside this file must not hide other modules.
    if os.environ.get("WITHOUT_CELERY"):
        sys.modules["celery"] = None
    main(*sys.argv[1:])
