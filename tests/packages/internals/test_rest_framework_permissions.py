import pytest
from rest_framework.permissions import AllowAny, IsAdminUser

from django_idempotency.internals.rest_framework import evaluate_permission


@pytest.mark.parametrize(
    ("permission", "expected"),
    [(IsAdminUser | AllowAny, True), (IsAdminUser & AllowAny, False), (AllowAny & (AllowAny | IsAdminUser), True)],
)
def test_combined_permissions_are_evaluated_class_by_class(permission, expected):
    assert evaluate_permission(permission, lambda each: each is AllowAny) is expected
