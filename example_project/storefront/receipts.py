from datetime import timedelta

from celery import shared_task
from django.core.mail import send_mail

from django_idempotency.functions import once
from django_idempotency.tasks import IdempotentTask

from .models import Order


@shared_task(
    base=IdempotentTask,
    autoretry_for=(Exception,),
    give_up_after=timedelta(hours=12),
)
@once(key="{order_id}")
def send_receipt(order_id: int) -> None:
    """The mail is sent twice only if this task fails or dies after the mail server has accepted it."""
    order = Order.objects.get(pk=order_id)
    send_mail("Your receipt", f"{order} is paid. Thank you.", None, [order.owner.email])
