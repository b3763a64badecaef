from django.contrib import admin
from django.urls import path

from django_idempotency.admin.filters import StateFilter
from django_idempotency.admin.key_admin import IdempotencyKeyAdmin
from django_idempotency.models import IdempotencyKey


def sign(response, text):
    response["Overridden"] = text
    return response


class OwnKeyAdmin(IdempotencyKeyAdmin):
    list_display = (*IdempotencyKeyAdmin.list_display, "team")
    list_filter = (StateFilter,)
    fields = ("id", "team")

    def team(self, key):
        return "team of payments"

    def render(self, request, template, context):
        return super().render(request, template, context | {"title": f"Our {template}"})

    def dashboard(self, request):
        return sign(super().dashboard(request), "dashboard")

    def store(self, request):
        return sign(super().store(request), "store")

    def outbox(self, request):
        return sign(super().outbox(request), "outbox")

    def find(self, request):
        return sign(super().find(request), "find")

    def decide(self, request, object_id, decision):
        return sign(super().decide(request, object_id, decision), decision.slug)


own_site = admin.AdminSite(name="ops")
own_site.register(IdempotencyKey, OwnKeyAdmin)

urlpatterns = [path("admin/", admin.site.urls), path("ops/", own_site.urls)]
