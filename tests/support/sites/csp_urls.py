"""The admin, and forms whose response has a script. Each has a fixed key, so that sending it again gives a replay."""

from uuid import uuid4

from django.http import HttpResponse
from django.template import engines
from django.urls import path
from django.views.decorators.csp import csp_override

from django_idempotency.http import idempotent_view
from django_idempotency.keys import FORM_FIELD, from_form
from tests.support.sites.admin_urls import urlpatterns as admin

FORM = '<form method="post">{% csrf_token %}<input name="{{ field }}" value="{{ key }}"><button>Order</button></form>'
RECEIPT = '<p>{{ id }}</p><script {% csp_nonce_attr %}>document.title = "ran"</script>'


def order(request):
    page = engines["django"].from_string(RECEIPT if request.method == "POST" else FORM)
    return HttpResponse(page.render({"field": FORM_FIELD, "key": request.GET.get("key"), "id": uuid4()}, request))


protect = idempotent_view(key=from_form)

urlpatterns = [
    path("order/", protect(order)),
    path("sandboxed/", protect(csp_override({"sandbox": ["allow-forms", "allow-same-origin"]})(order))),
    *admin,
]
