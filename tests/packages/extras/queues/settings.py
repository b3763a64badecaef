import json
import os

GIVEN = json.loads(os.environ["QUEUES_PROJECT"])
REDIS = GIVEN["redis"]

SECRET_KEY = "tests"
ROOT_URLCONF = __name__
urlpatterns = []
IDEMPOTENCY = {"COUNTS": False}
INSTALLED_APPS = [
    "django.contrib.sessions",
    "django_idempotency",
    "huey.contrib.djhuey",
    "django_huey",
    "django_q",
    "django_rq",
    "django_tasks_redis",
    __package__,
]
DATABASES = {"default": GIVEN["database"], "other": {**GIVEN["database"]}}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS}}

HUEY = {"name": "shop", "url": REDIS, "immediate": False}
DJANGO_HUEY = {"default": "mail", "queues": {"mail": {"name": "mail", "url": REDIS, "immediate": False}}}
Q_CLUSTER = {"name": "shop", "redis": REDIS, "workers": 1, "timeout": 30, "retry": 60}
RQ = {"QUEUE_CLASS": f"{__package__}.tasks.QueueOfTenants"}
RQ_QUEUES = {"default": {"URL": REDIS}}
TASKS = {
    "default": {"BACKEND": "huey.contrib.djhuey.tasks_backend.HueyBackend"},
    "redis": {"BACKEND": "django_tasks_redis.RedisTaskBackend", "OPTIONS": {"REDIS_URL": REDIS}},
}
