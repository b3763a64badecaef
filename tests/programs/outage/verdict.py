"""Compares the recorded results with what the banks charged and the shop booked."""

from tests.programs.soak import verdict as soak


def judge(intents, results, charges, effects, done_in_outage):
    """Return the payments that went wrong, for each way.

    :param results: intent, status and body of each sealed record.
    :param done_in_outage: the intents that had their receipt while the troubled bank still hung.
    """
    finished = {intent for intent, status, _ in results if soak.is_answer(status)}
    declined = {intent for intent, status, _ in results if status == 402}
    healthy = {intent for intent in intents if intent.startswith("healthy")}
    found = soak.judge(results, charges, effects, given_up=set(intents) - finished)
    return {
        "doubled": found["doubled"] | found["changed"],
        "lost": found["lost"] - declined,
        "stuck": found["stuck"],
        "declined": declined,
        "held up": healthy - set(done_in_outage),
    }
