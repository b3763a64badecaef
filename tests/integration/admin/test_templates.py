"""What a project may rely on in the admin's templates."""

import re

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

FOLDER = ROOT / "django_idempotency/templates/admin/django_idempotency"
PAGE = (ROOT / "docs/reference/admin-templates.md").read_text(encoding="utf-8")


def test_the_reference_lists_each_template_with_exactly_its_blocks():
    rows = re.findall(r"^\| `(.+?)` \|.+\|(.*)\|$", PAGE, re.MULTILINE)
    listed = {name: set(re.findall(r"`(.+?)`", blocks)) for name, blocks in rows}
    shipped = {
        path.relative_to(FOLDER).as_posix(): set(re.findall(r"{% block ([\w-]+)", path.read_text(encoding="utf-8")))
        for path in FOLDER.rglob("*.html")
    }
    assert listed == shipped


def test_a_project_that_extends_the_dashboard_shows_its_path_and_its_content(admin_client, settings, tmp_path):
    own = tmp_path / "admin/django_idempotency/idempotencykey/dashboard.html"
    own.parent.mkdir(parents=True)
    own.write_text(PAGE.partition("```django\n")[2].partition("```")[0], encoding="utf-8")
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"DIRS": [tmp_path]}]

    page = admin_client.get("/admin/django_idempotency/idempotencykey/dashboard/").content.decode()
    breadcrumbs = re.search(r'<(div|ol) class="breadcrumbs">.*?</\1>', page, re.DOTALL)
    assert breadcrumbs
    assert "&rsaquo; Payments" in breadcrumbs[0]
    assert "Dashboard" not in breadcrumbs[0]
    assert "Ask the payments team" in page
    assert 'class="idempotency-dashboard"' in page
