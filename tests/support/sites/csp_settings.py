"""Settings of a server whose Content Security Policy allows scripts and style sheets only by their nonce."""

from django.utils.csp import CSP

from tests.support.sites.served_settings import *  # noqa: F403
from tests.support.sites.served_settings import MIDDLEWARE, TEMPLATES

MIDDLEWARE = ["django.middleware.csp.ContentSecurityPolicyMiddleware", *MIDDLEWARE]
ROOT_URLCONF = "tests.support.sites.csp_urls"
SECURE_CSP = {"default-src": [CSP.SELF], "script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}

_processors = [*TEMPLATES[0]["OPTIONS"]["context_processors"], "django.template.context_processors.csp"]
TEMPLATES = [{**TEMPLATES[0], "OPTIONS": {**TEMPLATES[0]["OPTIONS"], "context_processors": _processors}}]
