"""What a person does in a window, and the verdict on her visit."""

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver.common.by import By

from tests.support.timing.waiting import eventually

from .gateway import Gateway
from .shop import Shop, list_saved
from .windows import Point, Window

in_both_browsers = pytest.mark.parametrize("browser_name", ["chromium", "firefox"])
in_three_browsers = pytest.mark.parametrize("browser_name", ["chromium", "firefox", "webkit"])

_HAS_ANSWERS = "document.readyState === 'complete' && !window.probe?.pending"
_IS_DRAWN = """!document.querySelector(
    ".htmx-request, .htmx-swapping, .htmx-settling, .htmx-added, [aria-busy], [data-turbo-preview]"
)"""
_FIND_CENTER = """
    const element = document.querySelector(arguments[0]);
    if (!element || document.readyState !== "complete" || window.isLeft) return null;
    element.scrollIntoView({ block: "nearest" });
    const { x, y, width, height } = element.getBoundingClientRect();
    return [Math.round(x + width / 2), Math.round(y + height / 2)];
"""


class Doubled(AssertionError):
    """More was saved than the person meant."""


class Blocked(AssertionError):
    """Less was saved than the person meant."""


def still(verdict: type[AssertionError], reason: str) -> pytest.MarkDecorator:
    """Mark a visit that forms.js does not get right."""
    return pytest.mark.xfail(raises=verdict, reason=reason, strict=True)


class Person:
    """A target is a selector, or a point that ``find`` has returned before the window began to wait for a page."""

    def __init__(self, window: Window[Any], gateway: Gateway, shop: Shop, port: int) -> None:
        self.window = window
        self.gateway = gateway
        self.shop = shop
        self.port = port

    def open(self, address: str, *, back: str = "kept", host: str = "127.0.0.1") -> None:
        """:param back: "anew" if the Back button must fetch pages again, and so with new keys."""
        self.gateway.forbids_keeping = back == "anew"
        self.window.ask("window.isLeft = true")
        self.window.driver.get(f"http://{host}:{self.port}{address}")
        # Firefox may replace the empty page of a new tab by another empty one, which lacks the mark.
        eventually(lambda: self.window.ask("return location.protocol") == "http:", address, pause=0.02)
        self.find("body")

    def reload(self) -> None:
        self.window.ask("window.isLeft = true")
        self.window.driver.refresh()
        self.find("body")

    def go_back(self, *, leaving: str = "h1", to: str = "#go") -> None:
        """Wait for the page with one selector, and go back to that with the other."""
        self.find(leaving)
        self.settle()
        self.gateway.fetched.clear()
        self.window.driver.back()
        self.find(to)
        self.settle()
        if self.gateway.forbids_keeping:
            assert self.window.ask("return location.pathname") in self.gateway.fetched

    def find(self, selector: str) -> Point:
        x, y = eventually(lambda: self.window.ask(_FIND_CENTER, selector), selector, pause=0.02)
        return x, y

    def read(self, selector: str) -> str:
        self.settle()
        return str(self.window.ask("return document.querySelector(arguments[0]).innerText", selector))

    def click(self, target: str | Point) -> None:
        self.window.click(self.find(target) if isinstance(target, str) else target)

    def follow(self, selector: str, *, to: str) -> None:
        self.click(selector)
        self.find(to)
        self.settle()

    def press(self, keys: str) -> None:
        self.window.press(keys)

    def fill(self, text: str, selector: str = "[name=name]") -> None:
        self.click(selector)
        self.window.select_all()
        self.press(text)

    def shows(self, selector: str = "[name=name]") -> str:
        """Return the value of a field."""
        self.find(selector)
        return str(self.window.ask("return document.querySelector(arguments[0]).value", selector))

    def upload(self, folder: Path, *names: str) -> None:
        """Choose files of these names in Dropzone's dialog."""
        for name in names:
            (folder / name).write_text(name)
        before = len(self.gateway.arrived)
        field = self.window.driver.find_element(By.CSS_SELECTOR, "[type=file]")
        field.send_keys("\n".join(str(folder / name) for name in names))
        eventually(lambda: len(self.gateway.arrived) >= before + len(names), "each file is sent")
        self.settle()

    def hesitate(self, seconds: float = 1.2) -> None:
        """Let more time pass than between the clicks of a double click."""
        time.sleep(seconds)

    @contextmanager
    def sending(self) -> Iterator[None]:
        """What happens in the block must send a submission."""
        before = len(self.gateway.arrived)
        yield
        eventually(lambda: len(self.gateway.arrived) > before, "the form is sent")

    def send(self, target: str | Point = "#go") -> None:
        """Click, and wait for the answer unless it is held back."""
        with self.sending():
            self.click(target)
        if self.gateway.answers.is_set():
            self.settle()

    def order(self, text: str, button: str = "#go") -> None:
        self.fill(text)
        self.send(button)

    def double_click(self, selector: str = "#go") -> None:
        """On a page that stays. The answer to the first click comes before the second click."""
        point = self.find(selector)
        self.window.ask("probe.stopTime()")
        with self.sending():
            self.click(point)
        self._wait_until(f"{_HAS_ANSWERS} && (probe.hasDelayed || {_IS_DRAWN})")
        self.click(point)
        self.window.ask("probe.resumeTime()")
        self.settle()

    @contextmanager
    def without_answer(self) -> Iterator[None]:
        self.gateway.answers.clear()
        yield
        self.gateway.answers.set()
        self.settle()

    def settle(self) -> None:
        self._wait_until(f"{_HAS_ANSWERS} && {_IS_DRAWN}")

    def _wait_until(self, condition: str) -> None:
        def is_met():
            return self.gateway.is_idle() and self.window.ask(f"return {condition}") and self.gateway.is_idle()

        eventually(is_met, "the page has its answers", pause=0.02)

    def has_saved(self, *meant: str) -> None:
        self.settle()
        assert not self.shop.script_errors
        saved = list_saved()
        story = f"saved {saved}, meant {list(meant)}, statuses {self.gateway.statuses}"
        if Counter(saved) - Counter(meant):
            raise Doubled(story)
        if Counter(meant) - Counter(saved):
            raise Blocked(story)
