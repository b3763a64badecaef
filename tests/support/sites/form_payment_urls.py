"""The payment of docs/how-to/form-payments.md, on a page with forms.js whose card is typed into a frame."""

from __future__ import annotations

from django.contrib.staticfiles.views import serve
from django.http import HttpResponse, JsonResponse
from django.urls import path, re_path
from django.views.decorators.clickjacking import xframe_options_exempt

from example_project.payments.models import Order

from .form_shop import Processor, run_in_shop

processor = Processor()

CARD = """
<!doctype html><title>Card</title><input name="code">
<script>
addEventListener("message", () => {
  const token = location.search.includes("same_token") ? "saved" : Math.random();
  parent.postMessage(`${document.querySelector("input").value} ${token}`, "*");
});
</script>
"""


def show_order(request, pk):
    return HttpResponse(f"<!doctype html><title>{Order.objects.get(pk=pk).status}</title>")


def take_requests(request):
    """Return the codes that the processor has got since the last time."""
    asked, processor.asked = processor.asked, []
    return JsonResponse([card.split()[0] for _, card in asked], safe=False)


urlpatterns = [
    path("orders/<uuid:pk>/", show_order),
    path("orders/<uuid:pk>/pay/", run_in_shop("def pay(", processor).pay),
    path("card/", xframe_options_exempt(lambda request: HttpResponse(CARD))),
    path("asked/", take_requests),
    re_path(r"^static/(?P<path>.*)$", serve, {"insecure": True}),
    path("favicon.ico", lambda request: HttpResponse(status=204)),
]
