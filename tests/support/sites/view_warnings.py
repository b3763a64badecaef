"""The warnings about what a view does after its operation. No recipe may cause them."""

LATE_WRITE = "after its operation had returned"
LOST_REDIRECT = "a redirect that its operation has not recorded"


def find_view_warnings(messages):
    return [message for message in messages if LATE_WRITE in message or LOST_REDIRECT in message]
