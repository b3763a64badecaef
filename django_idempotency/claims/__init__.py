"""Claim the key of a request, and seal or release it after the handler.

``claim_key()`` returns the recorded response, or a claim that this request owns. Each mode has its own
``Claim`` subclass, which decides what shares a transaction. Those in ``atomic`` and ``leased`` end through
``transactional``. That of PHASED mode is in ``operations``.

The *handler* is the protected view or function, and *project code* is any code of the Django project that uses this
package. Nothing here depends on HTTP.
"""
