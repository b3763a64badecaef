"""Telling and checking at once: what the demo prints, and what it ends with."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass

BOLD, RED, GREEN = "1", "1;31", "32"


@dataclass(frozen=True)
class Scene:
    """Something goes wrong.

    :param outcome: what becomes of it. It is printed if everything that ``play`` claims was seen.
    """

    title: str
    outcome: str
    play: Callable[[], None]


class Story:
    """Prints a line for each scene, and keeps count of what was claimed and not seen.

    :param verbose: print each request and each claim as well.
    """

    def __init__(self, *, verbose: bool = False) -> None:
        self.claims = 0
        self.unseen: list[str] = []
        self._verbose = verbose
        self._in_colour = sys.stdout.isatty() and "NO_COLOR" not in os.environ

    def title(self, text: str) -> None:
        print(f"\n{self._coloured(text, BOLD)}", flush=True)

    def show(self, text: str) -> None:
        print(f"      {text}", flush=True)

    def say(self, text: str) -> None:
        if self._verbose:
            self.show(text)

    def claim(self, text: str, seen: bool, found: object = "") -> None:
        """State something that should hold. Where it does not, ``found`` tells what there was instead."""
        self.claims += 1
        if seen:
            self.say(f"[ok] {text}")
        else:
            self.unseen.append(f"[NOT SEEN] {text}; found: {found}")

    def tell(self, scene: Scene, colour: str = GREEN) -> None:
        """Play a scene. What it stumbles over counts as something not seen; the next one is still played."""
        before = len(self.unseen)
        try:
            scene.play()
        except Exception as error:  # noqa: BLE001
            self.claim("the scene runs to its end", seen=False, found=f"{type(error).__name__}: {error}")
        unseen = self.unseen[before:]
        outcome = self._coloured("NOT AS PROMISED", RED) if unseen else self._coloured(scene.outcome, colour)
        print(f"  {scene.title:<50}{outcome}", *unseen, sep="\n      ", flush=True)

    def table(self, columns: Mapping[str, Mapping[str, int]]) -> None:
        """:param columns: numbers by their names, for each column. All have the same names."""
        print("\n" + " " * 20 + "".join(f"{column:>20}" for column in columns))
        for name in next(iter(columns.values())):
            print(f"  {name:<18}" + "".join(f"{numbers[name]:>20}" for numbers in columns.values()))

    def end(self) -> bool:
        """Sum up. True if everything that was claimed was seen."""
        seen = f"{self.claims - len(self.unseen)} of {self.claims} checks passed."
        print(f"\n{self._coloured(seen, RED if self.unseen else GREEN)}", flush=True)
        return not self.unseen

    def _coloured(self, text: str, colour: str) -> str:
        return f"\033[{colour}m{text}\033[0m" if self._in_colour else text
