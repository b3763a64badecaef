"""The view of each row, protected by the package of this process, and unprotected."""

from django.conf import settings
from django.urls import path

from .. import effects, peer_views
from .rows import OURS, ROWS, UNPROTECTED


def build_view(name, row):
    view = getattr(effects, row.view)
    if settings.PACKAGE == UNPROTECTED:
        return view.as_view()
    if settings.PACKAGE == OURS:
        from django_idempotency import IdempotencyPolicy
        from django_idempotency.drf import IdempotencyMixin

        attributes = {"__module__": __name__, "idempotency_policy": IdempotencyPolicy(mode=row.mode)}
        return type(name.title().replace("-", ""), (IdempotencyMixin, view), attributes).as_view()
    if view.authentication_classes == effects.View.authentication_classes:
        view = type(view.__name__, (view,), {"authentication_classes": (peer_views.Authentication,)})
    if row.has_peer_decorator:
        return peer_views.drf_idempotency_decorator(view)
    return peer_views.PROTECTORS[settings.PACKAGE](view)


if settings.PACKAGE == OURS:
    from django_idempotency.monitoring import counting

    # A thread writes the counts of outcomes every ten seconds. Under callgrind, that can be once for each request.
    counting.SECONDS_BETWEEN_WRITES = 3600

# Each process has the views of all rows. Otherwise this package would take those of the last process for renamed ones.
urlpatterns = []
for _name, _row in ROWS.items():
    if _row.view and _row.applies_to(settings.PACKAGE):
        urlpatterns.append(path(f"{_name}/", build_view(_name, _row)))
        urlpatterns.append(path(f"{_name}/{UNPROTECTED}/", getattr(effects, _row.view).as_view()))
