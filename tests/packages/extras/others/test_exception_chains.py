"""The real exceptions of other libraries, as the cause of a project's own: a wrong guess counts, an outage does not."""

from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import argon2
import boto3
import httpx
import itsdangerous
import jwt
import nacl.pwhash
import pytest
import stripe
from botocore.config import Config
from cryptography.fernet import Fernet
from django.http import JsonResponse

from example_project.demo.ports import reserve_port
from tests.acceptance.scenarios.site import effect, records, rows
from tests.acceptance.scenarios.ways import function

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class Refused(Exception):
    pass


class Gateway(BaseHTTPRequestHandler):
    """It declines each payment intent, and is down for everything else."""

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_declined = self.path == "/v1/payment_intents"
        self.send_response(402 if is_declined else 503)
        self.end_headers()
        self.wfile.write(b'{"error": {"type": "%s"}}' % (b"card_error" if is_declined else b"api_error"))

    do_GET = do_POST = answer  # noqa: N815 - the names of http.server

    def log_message(self, *_): ...


@pytest.fixture
def gateway(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Gateway) as server:
        Thread(target=partial(server.serve_forever, poll_interval=0.01), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def make_view(ask):
    """It writes after ``ask`` has failed, and a decorator answers the exception that it then raises."""

    def handler(call):
        try:
            ask()
        except Exception as error:
            effect()
            raise Refused from error

    view = function(handler, {})

    def answering(request):
        try:
            return view(request)
        except Refused as error:
            return JsonResponse({"cause": type(error.__cause__).__name__}, status=400)

    return answering


def connect_to_stripe(url):
    return stripe.StripeClient("sk_test_none", base_addresses={"api": url}, max_network_retries=0).v1


def test_each_wrong_guess_is_counted(site, case, gateway):
    hasher = argon2.PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    cheaply = {"opslimit": nacl.pwhash.argon2id.OPSLIMIT_MIN, "memlimit": nacl.pwhash.argon2id.MEMLIMIT_MIN}
    right, wrong = (jwt.Key.load(secret * 8, "HS256") for secret in ("right", "wrong"))
    signer, token = itsdangerous.Signer("right"), jwt.encode({}, wrong, "HS256")
    guesses = {
        "VerifyMismatchError": lambda: hasher.verify(hasher.hash("1234"), "0000"),
        "InvalidToken": lambda: Fernet(Fernet.generate_key()).decrypt(Fernet(Fernet.generate_key()).encrypt(b"")),
        "BadSignature": lambda: signer.unsign(itsdangerous.Signer("wrong").sign("code")),
        "InvalidSignatureError": lambda: jwt.decode(token, right, algorithms=["HS256"]),
        "InvalidkeyError": lambda: nacl.pwhash.verify(nacl.pwhash.str(b"1234", **cheaply), b"0000"),
        "CardError": lambda: connect_to_stripe(gateway).payment_intents.create({"amount": 1, "currency": "eur"}),
    }
    for cause, guess in guesses.items():
        with case(cause):
            site.add(make_view(guess))
            assert ([site.send(f"guess-{number}").json() for number in range(5)], rows()) == ([{"cause": cause}] * 5, 5)


def test_an_outage_commits_no_debit(site, case, gateway, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    account = {"aws_access_key_id": "none", "aws_secret_access_key": "none", "region_name": "eu-west-1"}
    queues = boto3.client("sqs", endpoint_url=gateway, config=Config(retries={"total_max_attempts": 1}), **account)
    outages = {
        "HTTPStatusError": lambda: httpx.post(gateway).raise_for_status(),
        "APIError": lambda: connect_to_stripe(gateway).refunds.create({"charge": "ch_1"}),
        "ClientError": queues.list_queues,
        "PyJWKClientConnectionError": jwt.PyJWKClient(f"http://127.0.0.1:{reserve_port()}").get_jwk_set,
    }
    for cause, ask in outages.items():
        with case(cause):
            site.add(make_view(ask))
            assert (site.send().json(), rows(), records()) == ({"cause": cause}, 0, 0)
