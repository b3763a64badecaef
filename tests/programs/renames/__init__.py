"""Rename each private name of Django and of the REST framework that the package uses, one at a time in a copy.

    python -m tests.programs.renames                    # all of them
    python -m tests.programs.renames _stream _errors    # some of them
    python -m tests.programs.renames --against COMMIT   # the package as it was in that commit

A small project then starts, runs its checks, and gets some requests. The package must fail at the start, or else in the
checks and in each request, because a web worker runs no checks. Anything else ends this program with status 1.
"""
