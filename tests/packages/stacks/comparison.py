"""Send each shape with a key, and without one to the unprotected view, and tell what differs."""

import json
import re
from dataclasses import replace
from itertools import product
from urllib.parse import urlencode
from uuid import uuid4

from django.contrib.auth.models import User
from django.core.files.base import ContentFile
from django.test import Client, override_settings
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart

from django_idempotency import IdempotencyMode

from .shapes import SHAPES, Shape
from .shop.models import Order
from .shop.refusals import HOOKS
from .shop.urls import Protected
from .state import State

MODES = (IdempotencyMode.ATOMIC, IdempotencyMode.LEASED)

REFUSALS = {"missing-key": 400, "malformed-key": 400, "key-reused": 422}

ID = re.compile(r'(?<= \{)"id":\d+,')

LIST = Shape("/v1/orders/", 200, body=None, method="GET")


def encode_json(fields, pk):
    return json.dumps(fields), "application/json"


def protection(mode, *, required=True):
    options = {"MODE": mode, "REQUIRED": required, "METHODS": ["POST", "PATCH", "DELETE"], "COUNTS": False}
    return override_settings(ROOT_URLCONF=Protected, IDEMPOTENCY=options)


def new_key():
    return str(uuid4())


class Comparison:
    def __init__(self, stacks):
        self.encode_fields = next((stack.encode for stack in stacks.values() if stack.encode), encode_json)
        Order.objects.create(text="first")
        user = User.objects.create_user("ada", password="secret")
        browser = Client()
        browser.force_login(user, "django.contrib.auth.backends.ModelBackend")
        self.callers = {"session": {"Cookie": f"sessionid={browser.session.session_key}"}}
        for name, stack in stacks.items():
            if stack.authorize:
                self.callers[name] = {"Authorization": stack.authorize(user)}
        self.state = State()
        self.untouched = {caller: self.observe(caller, LIST, []) for caller in self.callers}

    def find_differences(self):
        for caller in self.callers:
            for name, shape in SHAPES.items():
                # Only the REST framework knows the other callers.
                if caller == "session" or not shape.path.startswith("/pages/"):
                    yield from self.compare_shape(caller, name, shape)
        for mode, slug in product(MODES, REFUSALS):
            yield from self.compare_refusal("session", mode, slug)

    def compare_shape(self, caller, name, shape):
        expected = self.observe(caller, shape, [None] * shape.times)
        assert expected["status"][0] == shape.status, (caller, name, expected)
        for mode in MODES:
            case = {"caller": caller, "mode": mode.name, "shape": name}
            with protection(mode):
                keys = [new_key() for _ in range(shape.times)]
                keyed = self.observe(caller, shape, keys)
                yield from compare(case, "with a key", self.allow_rollback(caller, expected, keyed), keyed)
                # A response that has released its key is made anew, and several guesses go on counting.
                if shape.times == 1:
                    retry = self.describe(caller, [self.send(caller, shape, keys[0])])
                    yield from compare(case, "retry", keyed, retry)

    def allow_rollback(self, caller, expected, keyed):
        """Report a complete rollback as one aspect, so that ``INTENDED`` can allow it without allowing other rows."""
        untouched = {aspect: self.untouched[caller][aspect] for aspect in ("rows", "ids", "next GET")}
        if expected["rows"] != keyed["rows"] == untouched["rows"]:
            return expected | untouched | {"rolled back": False}
        return expected

    def compare_refusal(self, caller, mode, slug):
        """Compare a refusal of the package with an error that the view itself makes by the same hook."""
        case = {"caller": caller, "mode": mode.name}
        status = REFUSALS[slug]
        for hook in HOOKS:
            path = f"/v1/hooks/{hook}/"
            with protection(mode, required=False):
                expected = self.observe(caller, Shape(f"{path}?slug={slug}&status={status}", status), [None])
            assert expected["status"] == [status], (caller, hook, expected)
            refused = self.provoke(caller, mode, slug, path)
            yield from compare(case | {"shape": f"{slug} by {hook}"}, "refusal", expected, refused)
        # Without a hook, no renderer or exception handler may change the problem document.
        refused = self.provoke(caller, mode, slug, "/v1/orders/")
        expected = {"status": [status], "header Content-Type": ["application/problem+json"], "rows": []}
        refused["problem"] = json.loads(refused["body"][0]).get("type", "").rpartition("#")[2]
        found = {aspect: refused.get(aspect) for aspect in (*expected, "problem")}
        yield from compare(case | {"shape": slug}, "refusal", expected | {"problem": slug}, found)

    def provoke(self, caller, mode, slug, path):
        shape = Shape(path, 201)
        key = {"missing-key": None, "malformed-key": "two words"}.get(slug, new_key())
        with protection(mode):
            if slug == "key-reused":
                self.send(caller, replace(shape, fields=shape.fields | {"amount_cents": 900}), key)
            return self.observe(caller, shape, [key])

    def observe(self, caller, shape, keys):
        self.state.restore()
        self.send(caller, LIST)  # Fills the caches, so that a missing invalidation shows.
        return self.describe(caller, [self.send(caller, shape, key) for key in keys])

    def describe(self, caller, responses):
        rows = self.state.read_changes()
        seen = {
            "status": [response.status_code for response in responses],
            "body": [response.getvalue().decode() for response in responses],
            "cookies": [response.cookies.output() for response in responses],
            "rows": sorted(ID.sub("", row) for row in rows),
            "ids": [ID.findall(row) for row in rows],
            "next GET": self.send(caller, LIST).content.decode(),
        }
        for name in {name for response in responses for name in response.headers}:
            seen[f"header {name}"] = [response.get(name) for response in responses]
        return seen

    def send(self, caller, shape, key=None):
        body, content_type = self.encode(shape)
        headers = self.callers[caller] | ({"Idempotency-Key": key} if key else {})
        client = Client(raise_request_exception=False)
        return client.generic(shape.method, shape.path, body, content_type, headers=headers)

    def encode(self, shape):
        if shape.body is None:
            return "", ""
        if shape.body == "form":
            return urlencode(shape.fields), "application/x-www-form-urlencoded"
        if shape.body == "file":
            receipt = ContentFile(b"paid", name="receipt.txt")
            return encode_multipart(BOUNDARY, shape.fields | {"receipt": receipt}), MULTIPART_CONTENT
        body, content_type = self.encode_fields(shape.fields, 1 if shape.method == "PATCH" else None)
        if shape.body == "malformed":
            body = body[:-1]
        return body, content_type


def compare(case, attempt, expected, found):
    for aspect in sorted({*expected, *found}):
        if expected.get(aspect) != found.get(aspect):
            values = {"expected": expected.get(aspect), "found": found.get(aspect)}
            yield case | {"attempt": attempt, "aspect": aspect} | values
