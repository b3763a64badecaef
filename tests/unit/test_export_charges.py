"""Which rows of an export count as charges."""

from io import StringIO

from django_idempotency.management.exports.charges import read_charges
from django_idempotency.management.exports.columns import Layout


def test_a_row_with_an_unknown_status_counts_as_a_charge():
    file = StringIO("key,Status\na,Failed\na,Settling\na,Paid\n")
    layout = Layout(separator=",", index=0, header_line=1, header=["key", "Status"])
    assert read_charges(file, layout).repeated == {"a": [3, 4]}


def test_a_charge_that_stripes_export_lists_twice_is_one_charge():
    header = ["id", "Status", "idempotency_key (metadata)"]
    rows = ["ch_1,Paid,a", "ch_2,Paid,b", "ch_1,Refunded,a", "ch_3,Paid,b", "ch_2,Paid,b", ",Paid,c", ",Paid,c"]
    file = StringIO("\n".join([",".join(header), *rows]))
    charges = read_charges(file, Layout(separator=",", index=2, header_line=1, header=header))
    assert (charges.repeated, charges.refunded) == ({"b": [3, 5], "c": [7, 8]}, {"a"})
