"""Orders and price lists as a shop would write them, with nested serializers, reads and blocks."""

from django.db import transaction
from django.db.models import F, Sum
from rest_framework import serializers

from .models import Article, Booking, Order, OrderLine, Product


def place_order(customer, lines):
    with transaction.atomic():
        order = Order.objects.create(customer=customer)
        for line in lines:
            with transaction.atomic():
                product = Product.objects.select_for_update().get(pk=line["product_id"])
                Product.objects.filter(pk=product.pk).update(sold=F("sold") + line["quantity"])
                order.lines.create(product=product, quantity=line["quantity"], price=product.price)
        order.total = order.lines.aggregate(total=Sum(F("price") * F("quantity")))["total"]
        order.save(update_fields=["total"])
    return order


class LineSerializer(serializers.ModelSerializer):
    product_id = serializers.IntegerField()
    name = serializers.CharField(source="product.name", read_only=True)

    class Meta:
        model = OrderLine
        fields = ("product_id", "name", "quantity", "price")
        read_only_fields = ("price",)


class OrderSerializer(serializers.ModelSerializer):
    lines = LineSerializer(many=True)

    class Meta:
        model = Order
        fields = ("id", "customer", "total", "lines")
        read_only_fields = ("total",)

    def create(self, validated_data):
        return place_order(**validated_data)


class PriceSerializer(serializers.Serializer):
    product = serializers.PrimaryKeyRelatedField(queryset=Product.objects.all())
    price = serializers.IntegerField(min_value=0)


class PriceListSerializer(serializers.Serializer):
    """The package was not tuned to this one. Keep it so, because it shows whether the other rows hold elsewhere."""

    id = serializers.IntegerField(read_only=True)
    title = serializers.CharField()
    prices = PriceSerializer(many=True, write_only=True)

    def create(self, validated_data):
        announcement = Article.objects.create(title=validated_data["title"])
        for line in validated_data["prices"]:
            product = line["product"]
            Booking.objects.update_or_create(indexed_charge=f"price-{product.pk}", defaults={"charge": product.price})
            product.price = line["price"]
            product.save(update_fields=["price"])
        announcement.text = f"{Product.objects.filter(price__gt=40).count()} products cost more now."
        announcement.save()
        return announcement
