"""``python -m tests.support.sites.admin_project STEP [ARGUMENT ...]`` prints the result of a function below as JSON."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import SourceFileLoader
from threading import Barrier

import django
from django.core.management import call_command
from django.urls import reverse


def prepare():
    from django.contrib.auth.models import User
    from django.test import Client

    from tests.support.databases.records import held

    call_command("migrate", verbosity=0)
    client = Client()
    client.force_login(User.objects.create_superuser("admin"))
    return {"cookie": f"sessionid={client.cookies['sessionid'].value}", "id": str(held().pk)}


def find_addresses(*names):
    addresses = []
    for name in names:
        url_name, *args = name.split()
        addresses.append(reverse(url_name, args=args))
    return {"addresses": addresses, "modules": list(sys.modules)}


def open_at_once(cookie, *paths):
    """Open each page in a thread of its own."""
    from django.test import Client

    reverse("admin:index")  # As in a worker that has served other requests.
    _slow_down_operations()
    together = Barrier(len(paths))

    def open_page(path):
        client = Client(headers={"Cookie": cookie})
        together.wait()
        response = client.get(path)
        text = response.content.decode()
        return {"status": response.status_code, "overridden": response.get("Overridden"), "text": text}

    with ThreadPoolExecutor(len(paths)) as threads:
        return dict(zip(paths, threads.map(open_page, paths), strict=True))


def _slow_down_operations():
    """Widen the moment in which a thread holds the import lock of that package, which is not in ``sys.modules`` yet."""

    def create_module(loader, spec):
        if spec.name == "django_idempotency.operations":
            time.sleep(1)

    SourceFileLoader.create_module = create_module


if __name__ == "__main__":
    django.setup()
    step, *arguments = sys.argv[1:]
    print(json.dumps(globals()[step](*arguments)))
