"""Which rows of an export count as charges."""

from io import StringIO

from django_idempotency.management.exports.charges import read_charges
from django_idempotency.management.exports.columns import Layout


def test_a_row_with_an_unknown_status_counts_as_a_charge():
    file = StringIO("key,Status\na,Failed\na,Settling\na,Paid\n")
    layout = Layout(separator=",", index=0, header_line=1, header=["key", "Status"])
    assert read_charges(file, layout).repeated == {"a": [3, 4]}
