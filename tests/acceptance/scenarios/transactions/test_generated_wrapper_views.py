"""Random views see the same settings with a key as without, under execute wrappers that are active before the claim."""

import random
from contextlib import ExitStack
from functools import partial, wraps

import pytest
from django.contrib.auth.models import Group
from django.db import connection

from tests.acceptance.scenarios.ways import Reply, function
from tests.support.databases.random_views import draw_steps, play
from tests.support.databases.setting_wrappers import (
    PERSON,
    InEachWrite,
    LikeHistory,
    Remembering,
    TenantAfterRollback,
    TenantBehindRollback,
    TenantOnce,
    run,
)

pytestmark = [
    pytest.mark.wide,
    pytest.mark.usefixtures("committed"),
    pytest.mark.skipif(connection.vendor != "postgresql", reason="SET LOCAL is PostgreSQL's"),
]

VIEWS = 10
SEEN = f"{PERSON} || '@' || coalesce(current_setting('app.tenant', true), '')"
STATEMENTS = {
    "read": partial(run, f"SELECT {SEEN}"),
    "write": partial(run, f"UPDATE auth_group SET name = name RETURNING {SEEN}"),
    "fail": partial(run, "INSERT INTO auth_group (name) VALUES ('used')"),
}
TENANTS = [TenantOnce, TenantAfterRollback, TenantBehindRollback]


def serve(site, handle, mode, kinds, person):
    """Serve ``handle`` inside new wrappers for each request, as a middleware adds them. It gets the first of them."""
    wrappers = []
    view = function(lambda call: Reply(201, handle(wrappers[0])), {"mode": mode, "required": False})

    @wraps(view)
    def wrapped(request):
        wrappers[:] = [kind() for kind in kinds]
        with ExitStack() as stack:
            for wrapper in wrappers:
                stack.enter_context(connection.execute_wrapper(wrapper))
            with wrappers[0].acting(person):
                return view(request)

    site.add(wrapped)


@pytest.mark.parametrize("tenant", [None, *TENANTS])
@pytest.mark.parametrize("kind", [LikeHistory, InEachWrite, Remembering])
def test_each_statement_sees_what_it_sees_without_a_key(site, mode, case, kind, tenant):
    for seed in range(VIEWS):
        dice = random.Random(f"{kind.__name__} {tenant and tenant.__name__} {seed}")
        person, steps = dice.choice(["ann", "ann", ""]), [*draw_steps(dice), ("write", "", [])]
        with case(f"{seed}: as {person!r}, {steps}"):
            Group.objects.get_or_create(name="used")
            kinds = [kind, tenant] if tenant else [kind]
            serve(site, lambda wrapper, steps=steps: [*play(steps, wrapper.acting, STATEMENTS)], mode, kinds, person)
            without, keyed = site.send(None), site.send()
            assert (keyed.status_code, keyed.json()) == (201, without.json())
            assert without.json()[-1] == f"{person}@{'acme' if tenant else ''}"


@pytest.fixture
def deferred_trigger():
    run(f"""
        CREATE TEMPORARY TABLE audited (seen text);
        CREATE FUNCTION pg_temp.audit() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN UPDATE audited SET seen = {SEEN} WHERE seen IS NULL; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON audited INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION pg_temp.audit()
        """)
    yield
    run("DROP TABLE audited; DROP FUNCTION pg_temp.audit")


@pytest.mark.parametrize("tenant", TENANTS)
@pytest.mark.parametrize("kind", [LikeHistory, Remembering])
def test_a_deferred_trigger_sees_the_person_and_the_tenant_of_the_request(
    site, mode, deferred_trigger, case, kind, tenant
):
    for seed in range(5):
        steps = draw_steps(random.Random(seed))

        def handle(wrapper, steps=steps):
            run("INSERT INTO audited VALUES (NULL)")
            return [*play(steps, wrapper.acting, STATEMENTS)]

        with case(f"{seed}: {steps}"):
            Group.objects.get_or_create(name="used")
            run("DELETE FROM audited")
            serve(site, handle, mode, [kind, tenant], "ann")
            site.send(None), site.send()
            assert run("SELECT array_agg(seen) FROM audited") == ["ann@acme"] * 2
