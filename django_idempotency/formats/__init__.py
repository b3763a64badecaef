"""Read what earlier formats have stored. Each module is imported only when such a record may be met.

A small rule for an old record is in the module that applies the rule. Today's code writes format 8, which has the
tables of format 7, and differs in what they hold:

- A fingerprint has scheme 102: keyed, with the sender, and of the JSON that msgspec writes. That of a ``@once`` call is
  made of one hash for each argument (``core/spellings.py``).
- A response is encrypted, under SECRET_KEY if there are no ENCRYPTION_KEYS.
- With ENCRYPTION_KEYS, each step of an operation is encrypted on its own, so that a write can append one.
- A refusal that may be corrected has notes among its headers, and a second record while a correction runs.
- A held Celery message is an encrypted row of ``idempotency_staged_task``, with a kind of its own.
"""
