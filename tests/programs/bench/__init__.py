"""What protection costs, beside a release, a hand-written floor and other packages. Not collected as tests.

``effects`` and ``views`` hold what is compared, and ``cases`` what is sent to it. ``workers`` starts a ``worker`` for
each version of the package, ``measure`` gives them turns, and ``comparison`` makes the tables.

``summary`` makes the manual's first table, from rows of ``contenders``. It, ``failures``, ``growth`` and the other
modules with a ``main`` are commands of their own.
"""
