from django_idempotency import IdempotencyPolicy
from django_idempotency.http.plan import plan_for


def test_each_view_and_method_has_one_plan():
    policy = IdempotencyPolicy()
    assert plan_for(policy, "pay", "POST") is plan_for(policy, "pay", "post")
    assert plan_for(policy, "pay", "PATCH").endpoint == "pay:PATCH"
    assert plan_for(policy, "refund", "POST").endpoint == "refund:POST"
    assert plan_for(policy, "pay", "GET") is None


def test_other_settings_give_another_plan(settings):
    policy = IdempotencyPolicy()
    assert not plan_for(policy, "pay", "POST").only_observes
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    assert plan_for(policy, "pay", "POST").only_observes
