"""Compare the form of a request with the types of the installed SDK, which are generated from Stripe's API."""

import re
from collections.abc import Mapping
from functools import cache
from typing import get_args, get_type_hints

from stripe import StripeContext, params
from typing_extensions import is_typeddict

TYPES = {
    "customer": params.CustomerCreateParams,
    "payment_intent": params.PaymentIntentCreateParams,
    "refund": params.RefundCreateParams,
    "session": params.checkout.SessionCreateParams,
    "transfer": params.TransferCreateParams,
}


def find_unknown_parameter(kind, form):
    for name in form.keys() - {"account"}:
        fields = list_fields(TYPES.get(kind))
        for part in re.findall(r"[a-z]\w*", name):
            if not fields:  # It takes any names, like metadata.
                break
            if part not in fields:
                return name
            fields = list_fields(fields[part])
    return None


@cache
def list_fields(annotation):
    if is_typeddict(annotation):
        return get_type_hints(annotation, localns={"Mapping": Mapping, "StripeContext": StripeContext})
    fields = {}
    for each in get_args(annotation):
        fields |= list_fields(each)
    return fields
