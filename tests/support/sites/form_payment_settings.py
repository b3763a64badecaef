"""Settings of a server with the example's payment form, and a template with a processor's script."""

from tests.support.sites.form_settings import *  # noqa: F403
from tests.support.sites.form_settings import TEMPLATES

# As a processor's script does: it stops the click, gets a token from its frame, and sends the form with that.
PAY = """
{% load idempotency static %}<!doctype html><title>Pay</title>
<script src="{% static "django_idempotency/forms.js" %}"></script>
<form method="post">
  {% csrf_token %}{% idempotency_key %}
  <input type="hidden" name="card"><input type="hidden" name="amount" value="{{ order.amount }}">
  <iframe src="/card/?{{ request.GET.urlencode }}"></iframe>
  <button>Pay</button>
</form>
<script>
const [form] = document.forms;
form.addEventListener("submit", (event) => {
  event.preventDefault();
  frames[0].postMessage("token", "*");
});
addEventListener("message", ({ data }) => {
  form.card.value = data;
  form.submit();
});
if (location.search.includes("fetched_anew")) {
  addEventListener("unload", () => {}); // The Back button fetches the page anew.
}
</script>
"""

LOADERS = [
    ("django.template.loaders.locmem.Loader", {"payments/pay.html": PAY}),
    "django.template.loaders.app_directories.Loader",
]
TEMPLATES = [{**TEMPLATES[0], "APP_DIRS": False, "OPTIONS": {**TEMPLATES[0]["OPTIONS"], "loaders": LOADERS}}]
ROOT_URLCONF = "tests.support.sites.form_payment_urls"
