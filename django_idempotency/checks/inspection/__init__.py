"""Collect facts about the views and the middleware of a project, without a request. The checks judge them."""
