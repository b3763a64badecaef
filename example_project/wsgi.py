import os

from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "example_project.settings")

# Serve the admin's static files too. In production, leave that to your web server.
application = StaticFilesHandler(get_wsgi_application())
