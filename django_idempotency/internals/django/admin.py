"""Parameters of the admin's pages, for which Django has no constants."""

SAVE_BUTTONS = ("_save", "_addanother", "_continue")
"""These only choose the next page. What one of them has saved must not be saved again by another."""

PRESERVED_FILTERS = "_changelist_filters"
"""Holds the query of the list that "Close" leads back to."""

SELECTED_ROWS = "_selected_action"
"""The checkboxes of a list."""

SELECT_ALL = "select_across"
"""True if an action is for the rows of all pages."""
