"""A checkout page on which you can make a payment fail, with and without protection.

``page.html`` is the page, ``views`` serves it, and ``network`` causes the failures.
"""
