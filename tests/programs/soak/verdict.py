"""Compares what the clients heard with what the bank charged and the shop booked."""

import json
from collections import defaultdict


def is_answer(status):
    """Whether a client stops trying."""
    return 200 <= status < 500 and status != 409


def judge(responses, charges, effects, given_up):
    """Return the intents that are doubled, lost, changed and stuck."""
    answers, made = defaultdict(set), defaultdict(list)
    for intent, status, body in responses:
        if is_answer(status):
            answers[intent].add((status, body))
    for intent, charge in charges:
        made[intent, "charge"].append(charge)
    for intent, kind, effect in effects:
        made[intent, kind].append(effect)

    def is_kept(intent, status, body):
        return (
            status == 201
            and made[intent, "receipt"]
            and all(effect in made[intent, kind] for kind, effect in json.loads(body).items() if effect)
        )

    return {
        "doubled": {intent for (intent, _), ids in made.items() if len(ids) > 1},
        "lost": {intent for intent, heard in answers.items() if not all(is_kept(intent, *each) for each in heard)},
        "changed": {intent for intent, heard in answers.items() if len(heard) > 1},
        "stuck": set(given_up),
    }
