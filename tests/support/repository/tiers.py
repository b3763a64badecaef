"""How much a run tests."""

TIERS = ("quick", "wide", "full", "thorough")
"""Each has the tests of those before it. A test belongs to the first, unless it is marked with the name of another."""

DATABASE_PATHS = (
    "tests/acceptance/concurrency",
    "tests/acceptance/crash",
    "tests/acceptance/scenarios/modes/test_at_most_once.py",
    "tests/acceptance/scenarios/modes/test_at_most_once_atomic_requests.py",
    "tests/acceptance/scenarios/modes/test_second_connection.py",
    "tests/acceptance/scenarios/transactions/test_atomic_requests.py",
    "tests/acceptance/scenarios/transactions/test_commits.py",
    "tests/acceptance/scenarios/transactions/test_endings.py",
    "tests/acceptance/scenarios/views/test_generated_surroundings.py",
    "tests/acceptance/scenarios/views/test_generated_views.py",
    "tests/acceptance/scenarios/transactions/test_kept_writes.py",
    "tests/acceptance/scenarios/transactions/test_like_autocommit.py",
    "tests/acceptance/scenarios/transactions/test_claim_transaction.py",
    "tests/acceptance/scenarios/transactions/test_psycopg_features.py",
    "tests/acceptance/scenarios/transactions/test_wrapper_settings.py",
    "tests/acceptance/scenarios/test_table.py",
    "tests/integration/claims",
    "tests/integration/outbox/test_many_tasks.py",
    "tests/integration/recovery",
    "tests/integration/storage",
    "tests/integration/test_routers.py",
    "tests/integration/transactions",
    "tests/packages/internals",
    "tests/releases",
)
"""What another database or another version of a package is most likely to change. ``--narrow`` keeps these."""

SLOW_TOOLS = (
    "tests/acceptance/crash/test_counting.py",
    "tests/acceptance/crash/test_demo.py",
    "tests/integration/admin/test_first_page.py",
    "tests/integration/celery_tasks/test_scheduling.py",
    "tests/integration/management/test_reconcile_large.py",
    "tests/integration/recovery/test_backlogs.py",
    "tests/integration/storage/test_replication.py",
    "tests/integration/storage/test_standbys.py",
    "tests/integration/test_import_threads.py",
    "tests/integration/testing/test_rehearsal.py",
)
"""``--narrow`` leaves these out. They take long, and test a demo, a report or a schedule, and not what guards money."""

_QUEUES = (
    "tests/packages/extras/queues/test_other_queues.py"
    "::test_after_a_rollback_and_a_retry_the_task_runs_once_and_sees_its_row"
)

_VISITS = "tests/acceptance/browser/visits"

SAMPLES = (
    *(f"{_QUEUES}[{queue}]" for queue in ("huey", "q", "rq", "dramatiq")),
    "tests/acceptance/celery/test_deferred_tasks.py::test_a_kill_at_any_point_runs_no_task_twice_and_loses_none_unlisted[redis]",
    "tests/packages/extras/payments/test_paid_once.py::test_money_moves_once_whatever_a_visitor_presses",
    "tests/integration/outbox/test_deferred_failures.py",
    "tests/acceptance/browser/test_on_call.py::test_a_result_is_shown_before_it_is_booked_and_its_error_is_named",
    f"{_VISITS}/test_slow_answers.py::test_she_corrects_a_typo_before_the_answer[chromium]",
    f"{_VISITS}/test_back.py::test_she_goes_back_and_orders_something_else[anew-",
    f"{_VISITS}/test_pages_that_stay.py::test_she_orders_two_things_with_a_double_click_each[htmx2-chromium]",
    f"{_VISITS}/test_same_entry.py::test_after_a_504_she_enters_the_same_into_a_widget_that_back_has_emptied[flatpickr-chromium]",
    f"{_VISITS}/test_resets.py::test_a_chat_saves_each_message_after_a_lost_answer[chromium]",
    f"{_VISITS}/test_renewal.py::test_the_recipe_counts_each_quick_press[chromium]",
)
"""``--narrow`` also keeps the tests whose ids begin so: a worker of each queue, the recipes' ledger, the failures of
Redis, whose client the README's command lacks, a decision, and the main visits of forms."""
