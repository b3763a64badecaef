"""A row that a view gets as an argument, before the database has made its primary key."""

import pytest
from django.db import models
from django.db.models.functions import UUID7
from django.test.utils import isolate_apps

from django_idempotency.http.arguments import as_text

pytestmark = pytest.mark.wide


@isolate_apps()
def test_a_row_that_waits_for_its_primary_key_is_compared_by_its_fields():
    class Draft(models.Model):  # noqa: DJ008
        id = models.UUIDField(primary_key=True, db_default=UUID7())
        product = models.TextField()

        class Meta:
            app_label = "drafts"

    tea, retry, coffee = (as_text(Draft(product=each)) for each in ("tea", "tea", "coffee"))
    assert tea == retry != coffee
