"""One part of the package at a time, in a subfolder with its name.

``example/`` tests the example project, and ``docs/`` runs the code of the tutorials and guides. What a whole request
does in a part is in ``tests/acceptance/scenarios``, and the parts that need other packages are in ``tests/packages``.

A fixture that several modules of one folder use is in that folder's ``conftest.py``.
"""
