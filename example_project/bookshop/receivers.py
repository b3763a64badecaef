"""For a project with dj-stripe, instead of the view ``stripe_event``. Import this module in ``AppConfig.ready``."""

from __future__ import annotations

from typing import Any

# What the guide shows begins here.
from djstripe.event_handlers import djstripe_receiver
from djstripe.models import Event

from .events import handle_event


@djstripe_receiver("charge.dispute.created")
@djstripe_receiver("checkout.session.completed")
@djstripe_receiver("checkout.session.async_payment_succeeded")
@djstripe_receiver("checkout.session.async_payment_failed")
@djstripe_receiver("checkout.session.expired")
@djstripe_receiver("invoice.paid")
@djstripe_receiver("payment_intent.amount_capturable_updated")
@djstripe_receiver("payment_intent.canceled")
@djstripe_receiver("payment_intent.payment_failed")
@djstripe_receiver("payment_intent.processing")
@djstripe_receiver("payment_intent.succeeded")
def receive_event(event: Event, **kwargs: Any) -> None:
    handle_event(event.stripe_data)  # the whole event, of which event.data is only a part


# And here it ends.
