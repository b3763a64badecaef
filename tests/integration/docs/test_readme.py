"""The settings and the viewset of the README, as they are printed there."""

import pytest
from django.contrib.auth.models import Group, User
from rest_framework import serializers
from rest_framework.test import APIRequestFactory, force_authenticate

from django_idempotency import tasks
from tests.support.recipes import run_recipe

README = "../../README.md"


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name")


def test_the_settings_of_the_readme_install_the_app_and_schedule_its_three_jobs():
    settings = run_recipe(README, "# settings.py", INSTALLED_APPS=[])
    scheduled = {entry["task"] for entry in settings.CELERY_BEAT_SCHEDULE.values()}
    assert settings.INSTALLED_APPS == ["django_idempotency"]
    assert scheduled == {tasks.sweep.name, tasks.prune.name, tasks.make_partitions.name}


@pytest.mark.django_db
def test_the_viewset_of_the_readme_acts_once_for_a_key_and_serves_clients_without_one():
    recipe = run_recipe(README, "# views.py", Charge=Group, ChargeSerializer=GroupSerializer)
    view = recipe.ChargeViewSet.as_view({"post": "create"})
    user = User.objects.create(username="ann")

    def post(name, headers):
        request = APIRequestFactory().post("/", {"name": name}, format="json", headers=headers)
        force_authenticate(request, user)
        return view(request).status_code

    key = {"Idempotency-Key": "one"}
    assert [post("tea", key), post("tea", key), post("coffee", key), post("milk", {})] == [201, 201, 422, 201]
    assert sorted(Group.objects.values_list("name", flat=True)) == ["milk", "tea"]
