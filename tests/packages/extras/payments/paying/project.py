"""Pastes the blocks of a page into an app, and serves them."""

import sys
from types import ModuleType

from django.urls import include, path

from django_idempotency import functions
from tests.support.repository.walkthrough import REPOSITORY, blocks_of


class Project:
    """The app into which a reader pastes the blocks of a page."""

    def __init__(self, settings, monkeypatch, processor, stripe):
        self.settings, self.monkeypatch = settings, monkeypatch
        self.processor, self.stripe = processor, stripe
        self.app = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", self.app)
        # Other tests paste the same functions into other modules, and @once refuses two functions of one name.
        known = {name: each for name, each in functions._functions.items() if not each.path.startswith("shop.")}
        monkeypatch.setattr(functions, "_functions", known)
        settings.PROCESSOR_URL, settings.PROCESSOR_KEY = f"http://{processor.address}", "secret"

    def add(self, name, module):
        setattr(self.app, name, module)
        self.monkeypatch.setitem(sys.modules, f"shop.{name}", module)
        return module

    def find_block(self, page, words):
        """Return the last block with these words. A tutorial replaces its earlier ones."""
        text = (REPOSITORY / page).read_text(encoding="utf-8")
        return [block.text for block in blocks_of(text) if words in block.text][-1]

    def paste(self, name, code, **names):
        module = ModuleType(f"shop.{name}")
        vars(module).update(names, __package__="shop")
        exec(code, vars(module))
        return self.add(name, module)

    def serve(self, view, route="orders/<int:pk>/pay/"):
        """Serve the view in front of the other URLs."""
        urls = ModuleType("shop.urls")
        urls.urlpatterns = [path(route, view), path("", include(self.settings.ROOT_URLCONF))]
        self.settings.ROOT_URLCONF = urls
