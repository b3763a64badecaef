"""One part of the package at a time, in a subfolder with its name.

The tests of preconditions are in ``drf/``, of ``transactions/`` in ``claims/`` and ``storage/``, of
``storage/retention/`` in ``retention/``, and of ``recovery/support/`` in ``admin/`` and ``management/``. ``example/``
tests the example project, and ``docs/`` runs the code of the tutorials and guides.

A fixture that several modules of one folder use is in that folder's ``conftest.py``.
"""
