"""Visits of pages with forms.js, by real clicks and keys. Each ends with what the person meant to save.

A visit that saves more fails with ``Doubled``, and one that saves less with ``Blocked``. One that forms.js does not
get right is an expected failure, with its reason. ``--runxfail`` counts those as failures too.
"""
