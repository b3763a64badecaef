"""Kinds of user model, which need no table."""

from uuid import uuid4

from django.contrib.auth.models import User
from django.db import models
from django.test.utils import isolate_apps

with isolate_apps("tests"):

    class Staff(User):
        class Meta:
            app_label = "tests"
            proxy = True

    class Customer(User):
        user = models.OneToOneField(User, models.CASCADE, parent_link=True, primary_key=True, related_name="+")

        class Meta:
            app_label = "tests"

    class Member(models.Model):
        """As of an identity provider: made from its claims for each request, and never saved."""

        id = models.UUIDField(primary_key=True, default=uuid4)
        is_authenticated = True

        class Meta:
            app_label = "tests"

        def __str__(self):
            return "a member"

    class Seat(models.Model):
        pk = models.CompositePrimaryKey("tenant", "id")
        tenant = models.IntegerField()
        id = models.UUIDField(default=uuid4)

        class Meta:
            app_label = "tests"

        def __str__(self):
            return "a seat"

    class Subject(models.Model):
        pk = models.CompositePrimaryKey("tenant", "name")
        tenant = models.IntegerField()
        name = models.CharField(max_length=40)

        class Meta:
            app_label = "tests"

        def __str__(self):
            return "a subject"

    class ApiKey(models.Model):
        id = models.CharField(max_length=40, primary_key=True)
        user = models.ForeignKey(User, models.CASCADE, related_name="+")

        class Meta:
            app_label = "tests"

        def __str__(self):
            return "an API key"

    class PartnerKey(models.Model):
        """All partners are one user."""

        id = models.CharField(max_length=40, primary_key=True)

        class Meta:
            app_label = "tests"

        def __str__(self):
            return "a partner's key"
