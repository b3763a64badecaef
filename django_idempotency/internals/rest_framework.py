"""What the REST framework does not document."""

from __future__ import annotations

from django.http import HttpRequest
from rest_framework.request import Request


def django_request(request: Request) -> HttpRequest:
    """Return the request inside. The wrapper passes on only what is read, and would parse the body."""
    return request._request
