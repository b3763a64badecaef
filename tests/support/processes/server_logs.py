"""Show beside a failure what the server of the fixture ``api`` has logged during the test."""

from contextlib import contextmanager


@contextmanager
def printing_the_log(request):
    if "api" not in request.fixturenames:
        yield
        return
    api = request.getfixturevalue("api")
    said = len(api.log())
    yield
    print(api.log()[said:])
