"""A browser's window with a mouse and a keyboard, which also work while it waits for the next page."""

from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Any

from selenium.common.exceptions import WebDriverException
from selenium.webdriver import ActionChains, Chrome
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webdriver import WebDriver

type Point = tuple[int, int]


class Window[Driver: WebDriver](ABC):
    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self._empty_tab = driver.current_window_handle

    def open_tab(self) -> None:
        """Begin with an empty history and an empty ``sessionStorage``."""
        self.driver.switch_to.new_window("tab")

    def close_tabs(self) -> None:
        for tab in set(self.driver.window_handles) - {self._empty_tab}:
            self.driver.switch_to.window(tab)
            self.driver.close()
        self.driver.switch_to.window(self._empty_tab)

    def ask(self, script: str, *arguments: Any) -> Any:
        """Return the script's result, or None between two pages. Chromium waits for a page that is on its way."""
        with suppress(WebDriverException):
            return self.driver.execute_script(script, *arguments)
        return None

    @abstractmethod
    def click(self, point: Point) -> None: ...

    @abstractmethod
    def press(self, keys: str) -> None: ...

    @abstractmethod
    def select_all(self) -> None: ...


class ChromiumWindow(Window[Chrome]):
    """The driver's own actions would wait for the next page, so these use the protocol of the developer tools."""

    def open_tab(self) -> None:
        super().open_tab()
        self._tell("Emulation.setFocusEmulationEnabled", enabled=True)
        self._tell("Browser.setDownloadBehavior", behavior="deny")

    def click(self, point: Point) -> None:
        for kind in ("mousePressed", "mouseReleased"):
            self._tell("Input.dispatchMouseEvent", type=kind, x=point[0], y=point[1], button="left", clickCount=1)

    def press(self, keys: str) -> None:
        special = {
            Keys.BACKSPACE: ("Backspace", 8, ""),
            Keys.TAB: ("Tab", 9, ""),
            Keys.ENTER: ("Enter", 13, "\r"),
            Keys.DOWN: ("ArrowDown", 40, ""),
        }
        for each in keys:
            key, code, text = special.get(each, (each, 0, each))
            self._press(key=key, windowsVirtualKeyCode=code, text=text)

    def select_all(self) -> None:
        self._press(key="a", windowsVirtualKeyCode=65, modifiers=2, commands=["selectAll"])

    def _press(self, **key: Any) -> None:
        for kind in ("keyDown", "keyUp"):
            self._tell("Input.dispatchKeyEvent", type=kind, **key)

    def _tell(self, command: str, **parameters: Any) -> None:
        self.driver.execute_cdp_cmd(command, parameters)


class StandardWindow(Window[WebDriver]):
    """Firefox and WebKit take the actions of the WebDriver standard."""

    def click(self, point: Point) -> None:
        actions = ActionChains(self.driver, duration=0)
        actions.w3c_actions.pointer_action.move_to_location(*point).click()
        actions.perform()

    def press(self, keys: str) -> None:
        ActionChains(self.driver).send_keys(keys).perform()

    def select_all(self) -> None:
        command = Keys.COMMAND if self.driver.capabilities["platformName"] == "mac" else Keys.CONTROL
        ActionChains(self.driver).key_down(command).send_keys("a").key_up(command).perform()


class WebKitWindow(StandardWindow):
    def open_tab(self) -> None:
        """A click in a second tab would never return."""
        self.driver.switch_to.new_window("window")
