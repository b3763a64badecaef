"""Views that give the refusals of this package the format of their own errors."""

from django.http import JsonResponse
from rest_framework.exceptions import APIException
from rest_framework.response import Response

from django_idempotency.drf import IdempotencyMixin

from .views import OrderViewSet


class Refusing(IdempotencyMixin, OrderViewSet):
    def create(self, request, **kwargs):
        """If the query asks for it, refuse as an own error. That is what a refusal of the package is compared with."""
        if "slug" in request.query_params:
            return self.describe(request.query_params["slug"], int(request.query_params["status"]))
        return super().create(request, **kwargs)

    def get_idempotency_error_response(self, error):
        return self.describe(error.slug, super().get_idempotency_error_response(error).status_code)


class ByExceptionHandler(Refusing):
    def describe(self, slug, status):
        error = APIException(slug, code=slug)
        error.status_code = status
        return self.handle_exception(error)


class ByRenderer(Refusing):
    def describe(self, slug, status):
        return Response({"error_code": slug}, status=status)


class ByDjango(Refusing):
    def describe(self, slug, status):
        return JsonResponse({"error_code": slug}, status=status)


HOOKS = {"exception-handler": ByExceptionHandler, "renderer": ByRenderer, "django": ByDjango}
