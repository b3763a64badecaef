"""A project has the same exceptions of its own in a checkout and as a wheel. Those of a library are not among them."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.full

URLS = """
from common.errors import WrongPin
from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.urls import path
from gateway import GatewayDown

from django_idempotency.http import idempotent_view


@idempotent_view(scope=lambda request: "ann")
def pay(request, kind):
    Group.objects.create(name=request.headers["Idempotency-Key"])
    raise WrongPin if kind == "guess" else GatewayDown


def answering(request, kind):
    try:
        return pay(request, kind)
    except WrongPin, GatewayDown:
        return HttpResponse(status=400)


urlpatterns = [path("<kind>/", answering)]
"""

VISIT = """
import django
from django.conf import settings

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    IDEMPOTENCY={"COUNTS": False},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django_idempotency", "gateway"],
    ROOT_URLCONF="shop.urls",
    SECRET_KEY="for tests",
)
django.setup()

from django.contrib.auth.models import Group
from django.core.management import call_command
from django.test import Client

call_command("migrate", verbosity=0)
for kind in "guess", "outage":
    for number in range(5):
        assert Client().post(f"/{kind}/", headers={"Idempotency-Key": f"{kind}-{number}"}).status_code == 400
    print(kind, Group.objects.filter(name__startswith=kind).count())
"""

BUILD_SYSTEM = "[build-system]\nrequires = ['hatchling']\nbuild-backend = 'hatchling.build'"

SOURCES = {
    "shop": {
        "shop/__init__.py": "",
        "shop/urls.py": URLS,
        "common/__init__.py": "",
        "common/errors.py": "class WrongPin(Exception): ...",
    },
    "gateway": {"gateway/__init__.py": "class GatewayDown(Exception): ..."},
}


def run(*arguments, **options):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """A folder with the checkout of the project and of a library, and their wheels in dist/."""
    folder = tmp_path_factory.mktemp("built")
    for name, files in SOURCES.items():
        packages = sorted({file.partition("/")[0] for file in files})
        project = f"[project]\nname = '{name}'\nversion = '1'\n[tool.hatch.build]\npackages = {packages}"
        for file, text in (files | {"pyproject.toml": project}).items():
            (folder / name / file).parent.mkdir(parents=True, exist_ok=True)
            (folder / name / file).write_text(text)
        run("-m", "hatchling", "build", "-t", "wheel", "-d", folder / "dist", cwd=folder / name)
    return folder


@pytest.mark.parametrize(
    ("installed", "target"),
    [(["gateway"], "site-packages"), (["gateway", "shop"], "site-packages"), (["gateway", "shop"], "function")],
    ids=["checkout", "wheel", "wheel outside site-packages"],
)
def test_each_wrong_pin_is_counted_and_no_outage_keeps_a_debit(built, tmp_path, installed, target):
    wheels = [wheel for name in installed for wheel in built.glob(f"dist/{name}-*.whl")]
    offline = ["--no-deps", "--no-index", "--disable-pip-version-check"]
    run("-m", "pip", "install", *offline, "--target", tmp_path / target, *wheels)
    path = os.pathsep.join(map(str, [tmp_path / target, built / "shop", ROOT]))
    assert run("-c", VISIT, cwd=tmp_path, env=os.environ | {"PYTHONPATH": path}) == "guess 5\noutage 0\n"


def test_the_refusal_of_a_member_that_is_installed_from_its_folder_is_counted(built, tmp_path):
    """The project's URLs are in a checkout, so only the origin of ``common`` shows that it belongs to the project."""
    checkout, member = shutil.copytree(built / "shop", tmp_path / "shop"), tmp_path / "member"
    member.mkdir()
    shutil.move(checkout / "common", member)
    (member / "pyproject.toml").write_text("[project]\nname = 'common'\nversion = '1'\n" + BUILD_SYSTEM)
    offline = ["--no-deps", "--no-index", "--no-build-isolation", "--disable-pip-version-check"]
    run("-m", "pip", "install", *offline, "--target", tmp_path / "site-packages", member, *built.glob("dist/gateway-*"))
    path = os.pathsep.join(map(str, [tmp_path / "site-packages", checkout, ROOT]))
    assert run("-c", VISIT, cwd=tmp_path, env=os.environ | {"PYTHONPATH": path}) == "guess 5\noutage 0\n"
