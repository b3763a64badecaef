"""The headers of a recorded response are read back as they were, whichever library has written their JSON."""

from uuid import uuid4

import pytest
from django.utils.safestring import SafeString

from django_idempotency.core.states import RecordedResponse
from django_idempotency.storage.contents import read_response, write_response


@pytest.mark.parametrize("value", ['"Café"\0', SafeString("/orders/1/"), "half \ud800"], ids=ascii)
def test_a_header_with_an_unusual_text_is_read_back(value):
    record_id, response = uuid4(), RecordedResponse(201, (("Location", value),), b"{}")
    assert read_response(record_id, 201, *write_response(record_id, response)) == response
