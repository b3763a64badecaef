"""A small shop that shows django_idempotency at work, and that the scenario tests run against.

Copy from ``payments/`` (begin with ``views.py`` and ``operations.py``), ``settings.py`` and ``celery.py``.
``demo/`` runs the shop and makes things go wrong; ``postgres.py``, ``processor.py`` and ``conda_forge.py`` are its
commands.
"""
