"""Idempotency keys for Django: a retried POST neither acts twice nor loses its answer."""

from .core.errors import (
    IdempotencyError,
    KeyReused,
    LeaseLost,
    OutcomeUnknown,
    ResponseNotStored,
    SilentTooLong,
    StoreUnavailable,
)
from .core.fingerprint import FingerprintRules
from .core.outcome_rules import Decision, OutcomeRules
from .core.policy import BodyCodec, IdempotencyPolicy, PolicyError
from .core.states import IdempotencyMode
from .core.values.registry import register_type

__version__ = "0.7.0"

__path__.append(f"{__path__[0]}/compat/modules")  # the import paths of format 1

__all__ = [
    "BodyCodec",
    "Decision",
    "FingerprintRules",
    "IdempotencyError",
    "IdempotencyMode",
    "IdempotencyPolicy",
    "KeyReused",
    "LeaseLost",
    "OutcomeRules",
    "OutcomeUnknown",
    "PolicyError",
    "ResponseNotStored",
    "SilentTooLong",
    "StoreUnavailable",
    "register_type",
]
