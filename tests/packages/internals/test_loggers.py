"""``logging`` disables a logger by its attribute ``disabled``."""

import logging
from logging.handlers import BufferingHandler

from django_idempotency.internals.loggers import is_logging, keep_enabled


class OwnLogger(logging.Logger):
    pass


def test_a_logger_stays_enabled_and_keeps_its_class_and_its_level():
    logger, handler = OwnLogger("kept", logging.ERROR), BufferingHandler(10)
    logger.addHandler(handler)
    keep_enabled(logger)
    keep_enabled(logger)
    logger.disabled = True
    logger.warning("too low")
    logger.error("heard")
    assert [record.msg for record in handler.buffer] == ["heard"]
    assert isinstance(logger, OwnLogger)


def test_code_can_tell_that_a_log_handler_has_called_it():
    seen, logger, handler = [], OwnLogger("calling"), logging.Handler()
    handler.emit = lambda record: seen.append(is_logging())
    logger.addHandler(handler)
    logger.error("heard")
    assert (seen, is_logging()) == ([True], False)
