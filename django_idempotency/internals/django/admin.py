"""Parameters of the admin's pages, for which Django has no constants."""

from django.contrib.admin import helpers
from django.http import HttpRequest

SAVE_BUTTONS = ("_save", "_addanother", "_continue")
"""These only choose the next page. What one of them has saved must not be saved again by another."""

PRESERVED_FILTERS = "_changelist_filters"
"""Holds the query of the list that "Close" leads back to."""

SELECTED_ROWS = helpers.ACTION_CHECKBOX_NAME
"""The checkboxes of a list."""

SELECT_ALL = "select_across"
"""True if an action is for the rows of all pages."""

CHOSEN_ACTION = "CHANGE_FORM-action"
"""The list of actions in a change form. It is sent with each button of that form."""


def runs_action(request: HttpRequest) -> bool:
    """Return whether a change form was sent to run an action, and not to be saved."""
    return CHOSEN_ACTION in request.POST and not any(name in request.POST for name in (*SAVE_BUTTONS, "_saveasnew"))
