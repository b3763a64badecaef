"""Code for requests that involve sessions, pages with forms, or webhooks.

Most of these modules are imported by the first request that needs them, so that other workers start faster.
"""
