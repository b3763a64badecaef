from functools import partial

from django_idempotency.operations import operation

from .effects import note


@operation("shop.pay", downstream_takes_keys=True)
def pay(op, *, intent):
    # The code that begins the operation says under which keys it would send each step.
    plan = " ".join(op.derived_key(step) for step in ("authorise", "capture", "receipt"))
    op.phase("plan", partial(note, intent, "plan", plan))
    op.call("authorise", partial(note, intent, "authorise"))
    op.call("capture", partial(note, intent, "capture"))
    return op.finish(lambda: {"receipt": note(intent, "receipt", op.derived_key("receipt"))})
