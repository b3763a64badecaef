"""The checkout, copied into a shop's own fork of Oscar's app, as its guide says."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.repository.walkthrough import REPOSITORY

URLS = """
from django.apps import apps
from django.urls import include, path

urlpatterns = [path("", include(apps.get_app_config("oscar").urls[0]))]
"""

LOOK = """
import sys
from django.conf import settings
from django.contrib import admin
from django.urls import resolve
from django.utils.module_loading import import_string
from oscar.apps.payment.models import Source
from myshop.checkout import reports, tasks

print("view", resolve("/checkout/preview/").func.view_class.__module__)
print("admin", type(admin.site.get_model_admin(Source)).__module__)
print("middleware", import_string(settings.MIDDLEWARE[-1]).__module__)
print("receivers", "myshop.checkout.receivers" in sys.modules)
print("task", tasks.capture.name)
print("example", any(name.startswith("example_project.oscar_checkout") for name in sys.modules))
"""


def test_oscar_loads_the_copy_under_another_name(tmp_path):
    fork = shutil.copytree(REPOSITORY / "example_project/oscar_checkout", tmp_path / "myshop/checkout")
    for source, copy in [(fork / "apps.py",) * 2, (Path(__file__).with_name("settings.py"), tmp_path / "settings.py")]:
        text = source.read_text(encoding="utf-8").replace("example_project.oscar_checkout", "myshop.checkout")
        copy.write_text(text, encoding="utf-8")
    with (tmp_path / "settings.py").open("a") as settings:
        settings.write("ROOT_URLCONF = 'urls'\n")
    (tmp_path / "urls.py").write_text(URLS)

    command = [sys.executable, "-m", "django", "shell", "--settings=settings", "-c", LOOK]
    environment = os.environ | {"DATABASE_URL": "sqlite://:memory:", "PYTHONPATH": str(REPOSITORY)}
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert {
        "view myshop.checkout.views",
        "admin myshop.checkout.admin",
        "middleware myshop.checkout.middleware",
        "receivers True",
        "task myshop.checkout.tasks.capture",
        "example False",
    } <= set(result.stdout.splitlines()), result.stderr
