"""Execute wrappers that add a local setting, each in its own way, and statements that show what they have set."""

from contextlib import contextmanager

from django.db import connection, transaction

from django_idempotency.internals.psycopg import IN_ERROR, status_of

PERSON = "coalesce(current_setting('app.person', true), '')"


def run(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


def read():
    return run(f"SELECT {PERSON}")


def write():
    return run(f"UPDATE auth_group SET name = name RETURNING {PERSON}")


class InEachStatement:
    """Puts its setting in front of the statement. The wrapper stays on the connection while nobody acts."""

    person = ""

    def __call__(self, execute, sql, params, many, context):
        if not self.is_needed(sql):
            return execute(sql, params, many, context)
        result = execute(f"SELECT set_config('app.person', '{self.person}', true); {sql}", params, many, context)
        context["cursor"].nextset()
        return result

    def is_needed(self, sql):
        is_possible = not sql.startswith("ROLLBACK")  # A broken transaction would refuse the setting.
        return self.person and is_possible

    @contextmanager
    def acting(self, person):
        before, self.person = self.person, person
        try:
            yield
        finally:
            self.person = before


class InEachWrite(InEachStatement):
    def is_needed(self, sql):
        return self.person and sql.startswith(("INSERT", "UPDATE"))


class OnceInTransaction(InEachStatement):
    """Knows nothing of savepoints, and is on the connection only while somebody acts."""

    block = None

    def is_needed(self, sql):
        before, self.block = self.block, next(iter(connection.atomic_blocks), None)
        return self.block is None or self.block is not before

    @contextmanager
    def acting(self, person):
        wrapper = OnceInTransaction()
        wrapper.person = person
        with connection.execute_wrapper(wrapper):
            yield


class Remembering(InEachStatement):
    """Sends a statement of its own if the person has changed, or if a rollback or a commit has undone the last one."""

    known = None

    def __call__(self, execute, sql, params, many, context):
        if sql.startswith("ROLLBACK"):
            self.known = None
        elif "set_config" in sql:
            pass
        elif not connection.in_atomic_block:
            self.known = None
            with transaction.atomic():
                return self(execute, sql, params, many, context)
        elif self.known != (wanted := (connection.atomic_blocks[0], self.person)):
            run(f"SELECT set_config('app.person', '{self.person}', true)")
            self.known = wanted
        return execute(sql, params, many, context)


class LikeHistory(InEachStatement):
    """As pghistory does, it adds its setting to all but a SELECT, and so to SAVEPOINT and RELEASE too."""

    def is_needed(self, sql):
        return self.person and not sql.lstrip().startswith("SELECT") and status_of(connection) != IN_ERROR


SET_TENANT = "SELECT set_config('app.tenant', 'acme', true)"


class TenantOnce:
    """Puts the tenant in front of the first statement of each transaction."""

    block = None

    def __call__(self, execute, sql, params, many, context):
        before, self.block = self.block, next(iter(connection.atomic_blocks), None)
        if self.block is not None and self.block is before:
            return execute(sql, params, many, context)
        result = execute(f"{SET_TENANT}; {sql}", params, many, context)
        context["cursor"].nextset()
        return result


class TenantAfterRollback(TenantOnce):
    """Also sends it in a query of its own after each rollback."""

    def __call__(self, execute, sql, params, many, context):
        result = super().__call__(execute, sql, params, many, context)
        if "ROLLBACK" in sql:
            run(SET_TENANT)
        return result


class TenantBehindRollback(TenantOnce):
    """Also appends it to each rollback."""

    def __call__(self, execute, sql, params, many, context):
        return super().__call__(execute, f"{sql}; {SET_TENANT}" if "ROLLBACK" in sql else sql, params, many, context)
