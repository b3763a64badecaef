"""Stripe's stand-in, with what a hook that places a hold can meet.

From the SDK's docstrings: ``error_on_requires_action`` fails an attempt that needs an action of the customer, and only
an intent in "requires_capture" can be captured.

Assumed: that failure is a card error, also for approval in an app, and a debit with a later capture gets 400.
"""

from tests.packages.extras.stripe_stand_in import StandIn, error


class StandInWithHolds(StandIn):
    def create_payment_intent(self, params):
        token = params["confirmation_token"]
        if token in ("3ds", "app") and params.get("error_on_requires_action"):
            return error(402, "authentication_required", "card_error")
        if token == "sepa" and params.get("capture_method") == "manual":
            return error(400, param="capture_method")
        status, body = super().create_payment_intent(params)
        if status == 200:
            body["currency"] = params["currency"]
        return status, body

    def create_capture(self, params):
        if self.objects[params["id"]]["status"] != "requires_capture":
            return error(400, "payment_intent_unexpected_state")
        return super().create_capture(params)
