"""A page that takes a payment while something goes wrong, with protection and without.

``network`` is what goes wrong, ``views`` is what the page needs beside the API, and ``page.html`` is the page.
"""
