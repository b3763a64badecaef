"""What gunicorn and Celery import before they fork, so that a killed worker costs little to replace."""

from importlib import import_module

from django.core.wsgi import get_wsgi_application

application = get_wsgi_application()
import_module("shop.urls")
app = import_module("shop.tasks").app
