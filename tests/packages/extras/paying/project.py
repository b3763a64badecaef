"""Pastes the blocks of a page into an app, and serves them. With a ``release``, the page is that commit's."""

import subprocess
import sys
from functools import partial
from types import ModuleType

import httpx
from django.urls import include, path

from django_idempotency import functions
from django_idempotency.stripe import Stripe
from tests.support.repository.releases import RELEASES
from tests.support.repository.walkthrough import REPOSITORY, blocks_of


class Project:
    """The app into which a reader pastes the blocks of a page."""

    def __init__(self, settings, monkeypatch, processor, stripe, release=None):
        self.settings, self.monkeypatch, self.release = settings, monkeypatch, release
        self.processor, self.stripe = processor, stripe
        self.client = httpx.Client(base_url=f"http://{processor.address}", verify=False)
        self.app = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", self.app)
        # Other tests paste the same functions into other modules, and @once refuses two functions of one name.
        known = {name: each for name, each in functions._functions.items() if not each.path.startswith("shop.")}
        monkeypatch.setattr(functions, "_functions", known)
        processor.paid, processor.failed, processor.present = "paid", "failed", lambda found: found
        settings.PROCESSOR_URL, settings.PROCESSOR_KEY = f"http://{processor.address}", "secret"

    def add(self, name, module):
        setattr(self.app, name, module)
        self.monkeypatch.setitem(sys.modules, f"shop.{name}", module)
        return module

    def read(self, file):
        if not self.release:
            return (REPOSITORY / file).read_text(encoding="utf-8")
        return subprocess.check_output(["git", "show", f"{RELEASES[self.release]}:{file}"], cwd=REPOSITORY, text=True)

    def find_block(self, page, words):
        """Return the last block with these words. A tutorial replaces its earlier ones."""
        return [block.text for block in blocks_of(self.read(page)) if words in block.text][-1]

    def paste(self, name, code, **names):
        module = ModuleType(f"shop.{name}")
        vars(module).update(names, __package__="shop")
        exec(code, vars(module))
        return self.add(name, module)

    def use_the_stand_in_for_stripe(self):
        """For a block that calls ``Stripe()`` itself."""
        self.settings.STRIPE_API_KEY = "sk_test_none"
        local = partial(Stripe, base_addresses={"api": self.stripe.url})
        self.monkeypatch.setattr("django_idempotency.stripe.Stripe", local)

    def serve(self, view, route="orders/<int:pk>/pay/"):
        """Serve the view in front of the other URLs."""
        urls = ModuleType("shop.urls")
        urls.urlpatterns = [path(route, view), path("", include(self.settings.ROOT_URLCONF))]
        self.settings.ROOT_URLCONF = urls
