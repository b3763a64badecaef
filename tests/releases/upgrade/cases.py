"""What is stored before an upgrade. To add a case, add a line here, and a policy or a function to the shop."""

import json

KINDS = ("drf", "plain")

# In every body, so that a test can change it.
AMOUNT = "4711"

JSON = '{"to": "Zoë", "amount": 4711, "rates": [1.50, 1e3, -0.0, null, true], "more": {"b": {}, "a": []}, "sent_at": 1}'
FORM = {"body": "to=Zo%C3%AB+B&amount=4711&tag=b&tag=a&sent_at=", "content_type": "application/x-www-form-urlencoded"}
LARGE_JSON = {"body": json.dumps({"text": "x" * 300 * 1024, "amount": 4711})}
RARE_JSON = {"body": '{"amount": 4711, "rare": [0.100000000000000000001, 1e-5, 1e16, 18446744073709551617, "😀"]}'}
LARGE_FORM = FORM | {"body": f"text={'x' * 1100 * 1024}&amount=4711"}
MULTIPART = {
    "body": '--cut\r\nContent-Disposition: form-data; name="to"\r\n\r\nZoë\r\n'
    '--cut\r\nContent-Disposition: form-data; name="bill"; filename="bill.txt"\r\nContent-Type: text/plain\r\n\r\n'
    "amount: 4711\r\n--cut--\r\n",
    "content_type": "multipart/form-data; boundary=cut",
}


def request(key, path, body=JSON, content_type="application/json"):
    return {"key": key, "path": path, "body": body, "content_type": content_type}


SEALED = [request("user-without-a-row", "/token/")] + [
    request(f"{kind}-{name}", f"/{kind}/{path}", **content)
    for kind in KINDS
    for name, path, content in [
        ("json", "default/", {}),
        ("large-json", "default/", LARGE_JSON),
        ("rare-json", "default/", RARE_JSON),
        ("form", "default/", FORM),
        ("large-form", "default/", LARGE_FORM),
        ("multipart", "default/", MULTIPART),
        ("refusal", "default/?refuse=1", {}),
        ("url-arguments", "default/7/caf%C3%A9/0b0e7a52-6c1f-4d0a-9a55-3f1c2d4e5f60/", {}),
        ("query-string", "default/?b=2&a=%C3%A9+x&b=1&empty=", {}),
        ("custom-scope", "scoped/", {}),
        ("body-codec", "packed/", {}),
        ("rules-on-json", "selective/", {}),
        ("rules-on-form", "selective/", FORM),
        ("leased", "leased/", {}),
        ("finished-operation", "phased/", {}),
    ]
]

# Their key alone names the event, so a changed body is no other request.
DELIVERIES = [
    request(f"{kind}-{name}-{size}", f"/{kind}/{name}/", **content)
    for kind in KINDS
    for name in ("webhook", "subscription")
    for size, content in [("small", {}), ("large", LARGE_JSON)]
]

# For a worker with ENCRYPTION_KEYS. One kind of view is enough, because both store alike.
ENCRYPTED = [case | {"key": f"encrypted-{case['key']}"} for case in SEALED + DELIVERIES if "/drf/" in case["path"]]

FUNCTIONS = ["invoice", "lookalike"]

STALE_CLAIMS = [request(f"{kind}-stale", f"/{kind}/leased/") for kind in KINDS]

# So many, because the formats derive the same key for every other step.
STOPPED_OPERATIONS = [
    request(f"stopped-{number}", f"/{KINDS[number % 2]}/{'phased' if number % 3 else 'phased_scoped'}/")
    for number in range(10)
]
