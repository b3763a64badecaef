import pytest

from tests.support.processes.server_logs import printing_the_log


@pytest.fixture(autouse=True)
def what_the_server_says(request):
    with printing_the_log(request):
        yield
