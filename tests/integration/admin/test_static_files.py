"""The admin asks the storage of static files for its links, and opens before the files are collected."""

import json
import re

import pytest
from django.contrib.admin import AdminSite
from django.contrib.auth.models import Group
from django.core.management import call_command

from django_idempotency.admin import IdempotentModelAdmin

from .action_helpers import held_payment, read_page

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

CDN = "https://cdn.example/assets/"


def use_storage(settings, name, **options):
    storage = {"BACKEND": f"django.contrib.staticfiles.storage.{name}", "OPTIONS": options}
    settings.STORAGES = {**settings.STORAGES, "staticfiles": storage}


def find_links(page):
    return re.findall(r'(?:href|src)="([^"]*django_idempotency/[\w.]+\.(?:css|js|html)[^"]*)"', page)


@pytest.fixture
def collected(settings, tmp_path):
    settings.STATIC_ROOT = tmp_path
    use_storage(settings, "ManifestStaticFilesStorage", base_url=CDN)
    call_command("collectstatic", interactive=False, verbosity=0, ignore_patterns=["rest_framework"])
    return tmp_path


@pytest.fixture
def not_collected(collected, settings):
    """The manifest of a project that has not run collectstatic since it installed the package."""
    path = collected / "staticfiles.json"
    manifest = json.loads(path.read_text())
    manifest["paths"] = {name: each for name, each in manifest["paths"].items() if "django_idempotency" not in name}
    path.write_text(json.dumps(manifest))
    use_storage(settings, "ManifestStaticFilesStorage")


def test_each_link_leads_to_a_storage_with_its_own_address(admin_client, settings):
    use_storage(settings, "StaticFilesStorage", base_url=CDN)
    assert find_links(read_page(admin_client, held_payment(), "release")) == [
        f"{CDN}django_idempotency/admin_defaults.css",
        f"{CDN}django_idempotency/admin.css",
        f"{CDN}django_idempotency/runbook.html#correct-what-the-operation-has-saved",
    ]


def test_the_link_to_the_runbook_leads_to_the_file_that_a_manifest_names(admin_client, collected):
    link = find_links(read_page(admin_client, held_payment(), "release"))[-1]
    name, anchor = link.removeprefix(CDN).split("#")
    assert re.fullmatch(r"django_idempotency/runbook\.\w+\.html", name)
    assert f'id="{anchor}"' in (collected / name).read_text("utf-8")


def test_a_decision_opens_although_the_manifest_lacks_the_files_of_the_package(admin_client, not_collected):
    links = find_links(read_page(admin_client, held_payment(), "release"))
    assert links[-1] == "/static/django_idempotency/runbook.html#correct-what-the-operation-has-saved"


def test_a_protected_form_opens_although_the_manifest_lacks_its_script(admin_user, rf, not_collected):
    request = rf.get("/")
    request.user = admin_user
    page = IdempotentModelAdmin(Group, AdminSite()).add_view(request).render().content.decode()
    assert find_links(page) == ["/static/django_idempotency/forms.js"]
