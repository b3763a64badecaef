"""The checks of ``manage.py check``. docs/reference/checks.md lists them.

They read the settings, the routers and the URLconf. With ``--database default`` they also ask the server. Both
``urls.discovery`` and ``storage.inspection`` collect the facts, and the modules here judge them. A feature has its own
in its ``checks.py``.
"""
