"""Runs the shop's processes, on the "old" release or the "new" working tree."""

import shutil
import sys

from tests.support.repository.releases import LATEST_RELEASE, ROOT, export

from .processes import ask


class Installation:
    """The shop and both releases in one folder."""

    def __init__(self, processes, *, bank_port, redis_port, protected=True):
        self.processes = processes
        folder = self.processes.folder
        self.traps = folder / "traps"
        self.traps.mkdir()
        export(LATEST_RELEASE, folder / "old")
        # Copies, so that you can go on editing during a long run.
        shutil.copytree(ROOT / "django_idempotency", folder / "new/django_idempotency")
        shutil.copytree(ROOT / "tests/programs/soak/shop", folder / "shop")
        self.env = {
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "SOAK_BANK": f"http://127.0.0.1:{bank_port}/",
            "SOAK_BROKER": f"redis://127.0.0.1:{redis_port}/0",
            "SOAK_PROTECTED": str(protected),
            "SOAK_TRAPS": str(self.traps),
        }

    def replace(self, name, release, command, **env):
        if name in self.processes.running:
            self.processes.stop(name)
        env = self.env | env | {"PYTHONPATH": str(self.processes.folder / release)}
        self.processes.start(name, sys.executable, "-m", *command.split(), env=env)


class Deployment(Installation):
    def __init__(self, cluster, bank, *, protected):
        super().__init__(cluster.processes, bank_port=bank.server_port, redis_port=cluster.redis, protected=protected)
        self.cluster = cluster
        self.releases = {}
        self.env["SOAK_DATABASE_PORT"] = str(cluster.pooler)

    def migrate(self, release):
        primary, _ = self.cluster.wait_for_pair()
        self.replace("migrate", release, "django migrate --run-syncdb", SOAK_DATABASE_PORT=str(primary.port))
        self.processes.finish("migrate")

    def start_sweeper(self, release):
        self.replace("sweeper", release, "django idempotency sweep --forever --interval=2")

    def start_celery(self, release):
        self.replace("celery", release, "celery -A shop.loaded worker -c 2 --without-mingle --without-gossip")

    def start_web(self, number, release):
        port = self.cluster.web[number]
        self.replace(f"web{number}", release, f"gunicorn shop.loaded --preload --workers=3 --bind=127.0.0.1:{port}")
        self.processes.wait_until(lambda: ask(port, "/release") == (200, release), f"web{number} runs {release} code")
        self.releases[number] = release

    def kill_web(self, number):
        self.processes.kill(f"web{number}")
        self.start_web(number, self.releases[number])

    def kill_worker(self, where):
        trap = self.traps / where
        trap.touch()
        self.processes.wait_until(lambda: not trap.exists(), f"a worker is killed {where}")
