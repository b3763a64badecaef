"""Parameters of the admin's pages, for which Django has no constants."""

import re
from pathlib import Path
from types import SimpleNamespace

from django.contrib.admin import helpers
from django.http import HttpRequest

from ..patching import require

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

# Django's own template proves the buttons. A project's may lack some.
_buttons = re.findall(r'name="(\w+)"', (Path(helpers.__file__).parent / "templates/admin/submit_line.html").read_text())
require("django", SimpleNamespace(dict.fromkeys(_buttons)), *SAVE_BUTTONS, "_saveasnew")


def runs_action(request: HttpRequest) -> bool:
    """Return whether a change form was sent to run an action, and not to be saved."""
    return CHOSEN_ACTION in request.POST and not any(name in request.POST for name in (*SAVE_BUTTONS, "_saveasnew"))
