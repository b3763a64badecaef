"""A fake card processor: an HTTP server that can be told to fail.

    with ProcessorServer() as processor:
        processor.control.plan(Fault.NO_ANSWER_AFTER_EFFECT)
        httpx.post(f"{processor.url}/charges", ...)      # charges, and closes the connection without a response
        processor.control.charges_by_reference()         # {"order 17": 1}

Like a real processor, it does not use django_idempotency.
"""

from .control import Effect, ProcessorControl, ProcessorServer, Request
from .faults import Fault, Planned

__all__ = ["Effect", "Fault", "Planned", "ProcessorControl", "ProcessorServer", "Request"]
