"""An export of payments with 25 columns, in the shape of Stripe's."""

HEADER = (
    "id,Created date (UTC),Amount,Amount Refunded,Currency,Captured,Converted Amount,Converted Amount Refunded,"
    "Converted Currency,Decline Reason,Description,Fee,Refunded date (UTC),Statement Descriptor,Status,Seller Message,"
    "Taxes On Fee,Card ID,Customer ID,Customer Description,Customer Email,Invoice ID,Transfer,order (metadata),"
    "idempotency_key (metadata)\n"
)


def make_stripe_export(payments):
    """Yield the lines for pairs of a key and a status."""
    yield HEADER
    for number, (key, status) in enumerate(payments):
        name = f"{number:024}"
        yield (
            f'ch_{name},2026-11-30 08:00:00,42.00,0.00,eur,true,42.00,0.00,eur,,"Tea, café",0.88,,SHOP,{status},,'
            f"0.00,pm_{name},cus_{name},,{number}@example.com,,,{number},{key}\n"
        )
