"""Ways to click a form twice."""

from contextlib import contextmanager

from django.db import connection

from tests.support.sites.form_settings import GATE
from tests.support.timing.waiting import eventually


@contextmanager
def closed_gate():
    """Keep back what is sent, until two requests have arrived."""
    waiting = """
        SELECT count(*) FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database
        WHERE d.datname = current_database() AND locktype = 'advisory' AND objid = %s AND NOT granted
    """

    def two_are_there():
        cursor.execute(waiting, [GATE])
        return cursor.fetchone()[0] >= 2

    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_lock(%s)", [GATE])
        try:
            yield
            eventually(two_are_there, "a second click arrives")
        finally:
            cursor.execute("SELECT pg_advisory_unlock(%s)", [GATE])


def click_until_another_page_comes(browser, button, *, first="button.click()"):
    """Look at another window between the clicks. The pauses grow, or a busy server never gets its page through."""
    clicking = f"""
        const [button] = arguments;
        window.isLeft = true;
        const click = (pause) => {{
          dispatchEvent(new Event("blur"));
          setTimeout(() => (button.click(), click(pause * 1.5)), pause);
        }};
        setTimeout(() => ({first}, click(300)), 300);
    """
    with closed_gate():
        browser.ask(clicking, browser.one(button))
    browser.arrive()
