"""The view of each row, protected by the package of this process."""

from django.conf import settings
from django.urls import path

from .. import effects, peer_views
from .rows import OURS, ROWS, UNPROTECTED


def build_view(view):
    if settings.PACKAGE == UNPROTECTED:
        return view.as_view()
    if settings.PACKAGE == OURS:
        from django_idempotency.drf import IdempotencyMixin

        return type(view.__name__, (IdempotencyMixin, view), {"__module__": __name__}).as_view()
    if view.authentication_classes == effects.View.authentication_classes:
        view = type(view.__name__, (view,), {"authentication_classes": (peer_views.Authentication,)})
    return peer_views.PROTECTORS[settings.PACKAGE](view)


_NAMES = dict.fromkeys(row.view for row in ROWS.values() if row.view)

urlpatterns = [path(f"{name}/", build_view(getattr(effects, name))) for name in _NAMES]
