"""``ETag`` and ``If-Match`` for the REST framework. ``mixin.py`` has ``PreconditionMixin``, which ``drf`` exports."""
