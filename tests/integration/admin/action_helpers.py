"""Staff, and the decisions that they send from the admin's pages."""

from django.contrib.auth.models import Permission, User
from django.contrib.messages import get_messages
from django.test import Client
from django.urls import reverse

from django_idempotency.models import IdempotencyKey
from tests.support.databases.records import held

SLUGS = ("sweep", "release", "resolve")
PERMISSIONS = ("view", "change", "release", "resolve")


def page_of(key, page="change"):
    return reverse(f"admin:django_idempotency_idempotencykey_{page}", args=[key.pk])


def staff(*permissions, username="staff"):
    user = User.objects.create_user(username, is_staff=True)
    for permission in permissions:
        user.user_permissions.add(Permission.objects.get(codename=f"{permission}_idempotencykey"))
    client = Client()
    client.force_login(user)
    return client


def decision(key, slug, **fields):
    """What the browser sends, of the page as it is now, and after the preview if there is one."""
    shown = {"owner_token": key.owner_token, "lease_expires_at": str(key.lease_expires_at)}
    answer = {"status": 402, "body": '{"declined": true}'} if slug == "resolve" else {}
    return shown | {"reason": "Looked it up: order 7.", "confirmed": "1"} | answer | fields


def decide(client, key, slug, **fields):
    return client.post(page_of(key, slug), decision(key, slug, **fields))


def told(response):
    return " ".join(str(message) for message in get_messages(response.wsgi_request))


def now(key):
    """The row as it is in the database; None where there is none."""
    return IdempotencyKey.objects.filter(pk=key.pk).first()


def held_payment():
    steps = [{"name": "begin", "kind": "phase", "done": True}, {"name": "charge", "kind": "call", "key": "derived"}]
    return held(mode="phased", operation="shop.pay", parameters={}, steps=steps)


def read_page(client, key, decision):
    response = client.get(f"/admin/django_idempotency/idempotencykey/{key.pk}/{decision}/")
    assert response.status_code == 200
    return response.content.decode()
