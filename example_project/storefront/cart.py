from typing import Any

from rest_framework import serializers

PRICES = {"tea": 1000, "teapot": 3000, "sample": 0}


class CartSerializer(serializers.Serializer[Any]):
    items = serializers.ListField(child=serializers.ChoiceField(list(PRICES)), min_length=1, max_length=100)


def read_cart(data: Any) -> dict[str, Any]:
    """Return the fields of an order. The amount comes from your prices, and never from the client."""
    serializer = CartSerializer(data=data)
    serializer.is_valid(raise_exception=True)
    items = serializer.validated_data["items"]
    return {"items": items, "amount": sum(PRICES[item] for item in items)}
