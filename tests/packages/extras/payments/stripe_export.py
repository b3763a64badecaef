"""Run ``reconcile`` on the payments of the stand-in."""

from io import StringIO
from unittest.mock import patch

from django.core.management import CommandError, call_command


def reconcile(stand_in, *arguments):
    """Return the exit status."""
    lines = ["Status,idempotency_key (metadata),Checkout Session ID,Invoice ID"]
    for intent in stand_in.all("payment_intent"):
        refunded = sum(each["amount"] for each in stand_in.all("refund", payment_intent=intent["id"]))
        status = "Refunded" if refunded == intent["amount"] else intent["status"]
        lines.append(f"{status},{intent['metadata']['idempotency_key']},,")
    for session in stand_in.all("checkout.session", status="complete"):
        status = "Paid" if session["payment_status"] == "paid" else "Pending"
        lines.append(f"{status},,{session['id']},")
    lines += [f"Paid,,,{each['id']}" for each in stand_in.all("invoice")]
    with patch("sys.stdin", StringIO("\n".join(lines))):
        try:
            call_command("idempotency", "reconcile", "--against=-", *arguments)
        except CommandError as error:
            return error.returncode
    return 0
