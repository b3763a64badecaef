import subprocess
import sys

import pytest

pytestmark = pytest.mark.wide

CURRENT_PROJECT = """
import sys, django
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
    IDEMPOTENCY={"SCOPE": lambda request: "ann", "PROMETHEUS": True},
    SECRET_KEY="of this test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF="__main__",
)
django.setup()
urlpatterns = []
"""
MIGRATE = "from django.core.management import call_command; call_command('migrate')"
SERVE = """
from django.http import HttpResponse
from django.test import RequestFactory
from rest_framework.views import APIView
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.webhooks import webhook_policy

class Pay(IdempotencyMixin, APIView):
    def post(self, request):
        return HttpResponse()

charge = operation("charge")(lambda op: op.finish(lambda: op.derived_key("mail")))
receive = Pay.as_view(idempotency_policy=webhook_policy("github", hook=lambda request: 1, verify="elsewhere"))
for view in Pay.as_view(), receive, idempotent_view(mode="phased")(lambda request: HttpResponse(charge().data)):
    first, retry = (view(RequestFactory().post("/", headers={"Idempotency-Key": "k"})) for _ in range(2))
    assert "Idempotent-Replayed" in retry
print([name for name in sys.modules if name.startswith("django_idempotency.formats")])
"""


def test_a_current_project_serves_requests_without_loading_the_readers_of_old_records(tmp_path):
    def run(script):
        return subprocess.check_output([sys.executable, "-c", CURRENT_PROJECT + script, tmp_path / "db"], text=True)

    run(MIGRATE)
    assert run(SERVE) == "[]\n"
