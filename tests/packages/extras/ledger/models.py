import pghistory
from django.db import models
from django_rls_tenants import RLSProtectedModel


class Tenant(models.Model):  # noqa: DJ008
    pass


class Invoice(RLSProtectedModel):
    number = models.CharField(unique=True)


@pghistory.track(pghistory.InsertEvent())
class Note(models.Model):  # noqa: DJ008
    text = models.CharField()
