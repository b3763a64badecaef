from django.dispatch import Signal

from django_idempotency.internals.django.signals import wrap_receivers


def test_a_signal_calls_the_wrapper_of_a_receiver_that_is_connected_later():
    def receiver(**_):
        return "answer"

    signal = Signal()
    wrap_receivers(signal, lambda each: lambda **arguments: f"wrapped {each(**arguments)}")
    signal.connect(receiver)
    assert [answer for _, answer in signal.send(None)] == ["wrapped answer"]
