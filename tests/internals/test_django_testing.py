from django.test.utils import setup_test_environment, teardown_test_environment

from django_idempotency.internals.django.testing import within_test_environment


def test_the_test_environment_is_recognised_until_it_is_torn_down():
    assert within_test_environment()
    teardown_test_environment()
    try:
        assert not within_test_environment()
    finally:
        setup_test_environment(debug=False)
