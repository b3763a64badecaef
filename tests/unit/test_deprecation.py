from django_idempotency.core.deprecation import stack_level_outside


def test_the_stack_level_skips_the_frames_of_the_named_packages():
    assert stack_level_outside([]) == 1
    assert stack_level_outside(["tests"]) == 2
