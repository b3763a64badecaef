"""A shop without pages, and a person with a new tab."""

import subprocess

import pytest

from tests.support.processes.browser import find_program, start_chromium, start_firefox, start_webkit
from tests.support.timing.waiting import eventually

from .gateway import Gateway, serving
from .person import Person
from .shop import PACKAGES, Shop
from .windows import ChromiumWindow, StandardWindow, WebKitWindow


@pytest.fixture(scope="session")
def node_modules(tmp_path_factory):
    folder = tmp_path_factory.mktemp("npm")
    (folder / "package.json").write_text("{}")
    subprocess.run(
        [find_program("npm"), "install", "--ignore-scripts", "--no-audit", *PACKAGES], cwd=folder, check=True
    )
    return folder / "node_modules"


@pytest.fixture(scope="module")
def chromium(tmp_path_factory):
    with start_chromium(tmp_path_factory.mktemp("profile"), waits_for_pages=False) as driver:
        driver.set_window_size(1280, 900)
        yield ChromiumWindow(driver)


@pytest.fixture(scope="module")
def firefox(tmp_path_factory):
    with start_firefox(tmp_path_factory.mktemp("profile")) as driver:
        driver.set_window_size(1280, 900)
        yield StandardWindow(driver)


@pytest.fixture(scope="module")
def webkit(tmp_path_factory):
    """It keeps its size, because without a window manager, its driver would wait for a new one for ever."""
    with start_webkit(tmp_path_factory.mktemp("profile")) as driver:
        yield WebKitWindow(driver)


@pytest.fixture
def browser_name():
    """``in_both_browsers`` and ``in_three_browsers`` override this."""
    return "chromium"


@pytest.fixture
def library():
    """A test's parameter of this name is the library that its pages load."""


@pytest.fixture
def shop(committed_on_server, settings, node_modules, library):
    settings.ROOT_URLCONF = shop = Shop(node_modules)
    settings.ALLOWED_HOSTS = ["127.0.0.1", ".test"]
    shop.library = library
    return shop


@pytest.fixture
def gateway(shop):
    return Gateway()


@pytest.fixture
def person(request, browser_name, shop, gateway):
    window = request.getfixturevalue(browser_name)
    window.open_tab()
    with serving(gateway) as port:
        yield Person(window, gateway, shop, port)
    window.close_tabs()
    eventually(gateway.is_idle, "the last view has ended")
