"""A worker for Celery's tasks in this process."""

from django_idempotency.functions import once
from django_idempotency.tasks import IdempotentTask


class Worker:
    """A broker in memory, and a worker that takes one message at a time."""

    def __init__(self, app):
        self.app = app

    def declare(self, function, name, base=IdempotentTask, **options):
        protected = once(key="{order}", name=f"tests.tasks.{name}")(function)
        protected.__name__ = name  # Celery makes no task of a lambda
        return self.app.task(base=base, name=f"tests.{name}", shared=False, **options)(protected)

    def next(self):
        with (
            self.app.connection_for_read() as connection,
            connection.SimpleQueue(self.app.conf.task_default_queue) as q,
        ):
            message = q.get(block=False)
            message.ack()
            return message

    def work(self):
        message = self.next()
        args, kwargs, _ = message.payload
        task = self.app.tasks[message.headers["task"]]
        task.push_request(message.headers, args=args, kwargs=kwargs, called_directly=False)
        try:
            return task(*args, **kwargs)
        finally:
            task.pop_request()
