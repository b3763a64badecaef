"""The commonest misuse of a claim's transaction, for the first tier. ``test_misused_transactions.py`` has more."""

import pytest
from django.db import transaction

from tests.acceptance.scenarios.site import effect, records, rows
from tests.acceptance.scenarios.ways import Reply, viewset

pytestmark = pytest.mark.usefixtures("committed")


def test_a_view_that_ends_the_block_of_its_claim_commits_nothing(site, mode):
    def commit_early(call):
        effect()
        transaction.atomic().__exit__(None, None, None)
        return Reply(201)

    site.add(viewset(commit_early, {"mode": mode}))
    assert (site.send().status_code, rows(), records()) == (500, 0, 0)
