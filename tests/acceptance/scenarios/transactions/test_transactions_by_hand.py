"""Views that set savepoints, commit or roll back by hand."""

import contextlib

import pytest
from django.db import connection, transaction
from rest_framework.permissions import BasePermission

from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, api_exception
from tests.acceptance.scenarios.ways import Reply, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]
postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")


def says(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


class TestTransactionsByHand:
    def test_a_block_without_a_savepoint_that_fails_spoils_an_atomic_request(self, site, in_atomic_requests, mode):
        in_atomic_requests()

        def handle(call):
            effect()
            with contextlib.suppress(LookupError), transaction.atomic(savepoint=False):
                raise LookupError
            return Reply(201, {"done": True})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert problem(site.send()) == "broken-transaction"
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_savepoints_by_hand_are_the_views_own(self, site):
        def handle(call):
            effect("kept")
            here = connection.savepoint()
            effect("dropped")
            transaction.savepoint_rollback(here)
            transaction.savepoint_commit(connection.savepoint())
            return Reply(201, {"rows": rows()})

        site.add(viewset(Handling(handle), {}))
        first = site.send()
        assert first.json() == {"rows": 1}
        assert_replays(site.send(), first)

    def test_clean_savepoints_does_not_hide_ours(self, site):
        """Names begin anew after it, so the view's next savepoint could take the name of the one that undoes it."""

        def handle(call):
            effect()
            transaction.clean_savepoints()
            connection.savepoint()
            raise api_exception(402)

        site.add(viewset(Handling(handle), {"rollback_on_exception": True}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (402, 0)

    @postgres_only
    def test_a_raw_rollback_leaves_nothing_to_seal(self, site, mode):
        def handle(call):
            effect()
            says("ROLLBACK")
            return Reply(201, {"row": str(effect().pk)})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        response = site.send()
        assert response.status_code >= 400
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    @postgres_only
    def test_a_raw_commit_and_a_success(self, site, mode):
        def handle(call):
            row = effect()
            says("COMMIT")
            return Reply(201, {"row": str(row.pk)})

        handler = Handling(handle)
        site.add(viewset(handler, {"mode": mode}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)

    @postgres_only
    def test_a_raw_commit_and_a_failure_is_not_run_again_blindly(self, site):
        """Its effect stands and nobody knows its answer: the claim that became visible proves it."""

        def handle(call):
            effect()
            says("COMMIT")
            raise RuntimeError

        handler = Handling(handle)
        site.add(viewset(handler, {}))
        assert site.send().status_code == 500
        assert problem(site.send()) == "held"
        assert (handler.entered, rows()) == (1, 1)


def test_a_refusal_under_atomic_requests_takes_what_a_permission_wrote(site, in_atomic_requests):
    """As without protection: the REST framework marks the request's transaction."""

    class Refuses(BasePermission):
        def has_permission(self, request, view):
            effect("attempt")
            return False

    in_atomic_requests()
    site.add(viewset(Handling(answers()), {}, permission_classes=[Refuses]))
    assert site.send().status_code == 403
    assert (rows(), records()) == (0, 0)
