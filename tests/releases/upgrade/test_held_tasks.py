"""A held task beside a sweeper of the release before held tasks."""


def test_an_old_sweeper_never_sends_a_held_task_and_makes_no_new_one_send_it_twice(from_latest_release):
    old, new = from_latest_release.old, from_latest_release.new
    new.ask("hold_task", text="unsent", dies_at="before_hooks")
    new.ask("hold_task", text="in doubt", dies_at="before_sent")
    assert old.ask("send_tasks") == {"sent": [], "kept": 2}
    assert new.ask("send_tasks") == {"sent": ["[['unsent'], {'amount': 1}]"], "kept": 1}
    for sweeper in old, new:
        assert sweeper.ask("send_tasks") == {"sent": [], "kept": 1}
    new.ask("discard_tasks")
