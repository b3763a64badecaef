"""The rehearsal: with IDEMPOTENCY_REHEARSE=1, the test clients send each write twice under one key.

``patched_clients`` repeats the requests, and ``observing`` watches them. ``attempts`` says what became of them,
``handlers`` notes which protected handlers they reach, ``pages`` finds forms without a key, and ``findings`` prints
the list.
"""
