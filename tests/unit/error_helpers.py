"""Make an instance of any of the package's errors."""

from django_idempotency.core import errors

ARGUMENTS = {
    errors.MissingKey: ("the Idempotency-Key header",),
    errors.MalformedKey: ("it is empty",),
    errors.MalformedFirstSent: ("(what is wrong with it)",),
    errors.TooLate: (800_000.0, 604_800.0),
    errors.MalformedBody: ("it is not UTF-8",),
    errors.InProgress: (2.5,),
    errors.Held: (60.0,),
    errors.LeaseLost: (3.0,),
    errors.StoreUnavailable: ("OperationalError", 7.0),
    errors.OutcomeUnknown: (4.0,),
    errors.TransactionConflict: (1.0,),
    errors.ResponseNotStored: (201, [("Location", "/charges/7")]),
}


def instance(cls):
    return cls(*ARGUMENTS.get(cls, ()))
