from django.dispatch import Signal

from django_idempotency.internals.django.signals import connect_first


def test_a_receiver_that_is_connected_first_is_called_before_earlier_ones():
    signal = Signal()
    earlier, ours = (lambda **_: "earlier"), (lambda **_: "ours")
    signal.connect(earlier)
    for _ in range(2):
        connect_first(signal, ours)
    assert [answer for _, answer in signal.send(None)] == ["ours", "earlier"]
