"""What a project may rely on in the admin's templates."""

import re

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

FOLDER = ROOT / "django_idempotency/templates/admin/django_idempotency"
PAGE = (ROOT / "docs/reference/api.md").read_text(encoding="utf-8")

# Projects extend these templates and fill these blocks, so a release may add names, but must not remove any.
PUBLIC = {
    "app_index.html": {"content"},
    "form_with_key.html": {"extrahead", "form_top"},
    "idempotencykey/frame.html": {"extrastyle", "content_title", "breadcrumbs", "path"},
    "idempotencykey/dashboard.html": {"bodyclass", "breadcrumbs", "content"},
    "idempotencykey/store.html": {"bodyclass", "breadcrumbs", "content"},
    "idempotencykey/outbox.html": {"bodyclass", "breadcrumbs", "content"},
    "idempotencykey/find.html": {"content"},
    "idempotencykey/decision.html": {"breadcrumbs", "content"},
    "idempotencykey/task_decision.html": {"breadcrumbs", "content"},
    "idempotencykey/resume.html": {"content"},
    "idempotencykey/outage.html": {"content"},
    "idempotencykey/change_list.html": {"extrastyle", "object-tools-items", "search", "pagination"},
    "idempotencykey/change_form.html": {"extrastyle", "object-tools-items", "object-tools", "form_top"},
    "idempotencykey/actions.html": {"actions-submit"},
    "idempotencykey/chart.html": set(),
    "idempotencykey/databases.html": set(),
    "idempotencykey/events.html": set(),
    "idempotencykey/finder.html": set(),
    "idempotencykey/objects.html": set(),
    "idempotencykey/request_line.html": set(),
    "idempotencykey/styles.html": set(),
    "idempotencykey/task.html": set(),
    "idempotencykey/task_advice.html": set(),
    "idempotencykey/task_list.html": set(),
}


def test_each_template_has_exactly_its_public_blocks():
    shipped = {
        path.relative_to(FOLDER).as_posix(): set(re.findall(r"{% block ([\w-]+)", path.read_text(encoding="utf-8")))
        for path in FOLDER.rglob("*.html")
    }
    assert shipped == PUBLIC


def test_a_project_that_extends_the_dashboard_shows_its_path_and_its_content(admin_client, settings, tmp_path):
    own = tmp_path / "admin/django_idempotency/idempotencykey/dashboard.html"
    own.parent.mkdir(parents=True)
    own.write_text(PAGE.partition("```django\n")[2].partition("```")[0], encoding="utf-8")
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"DIRS": [tmp_path]}]

    page = admin_client.get("/admin/django_idempotency/idempotencykey/dashboard/").content.decode()
    breadcrumbs = re.search(r'<(div|ol) class="breadcrumbs">.*?</\1>', page, re.DOTALL)
    assert breadcrumbs
    assert "<li>Orders</li>" in breadcrumbs[0]
    assert "Dashboard" not in breadcrumbs[0]
    assert "Ask the support team" in page
    assert 'class="idempotency-dashboard"' in page
