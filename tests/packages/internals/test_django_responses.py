from io import BytesIO

from django import forms
from django.http import FileResponse, HttpResponse
from django.middleware.csp import ContentSecurityPolicyMiddleware
from django.template.context_processors import csp
from django.template.response import SimpleTemplateResponse
from django.utils.csp import CSP
from django.views.decorators.clickjacking import xframe_options_exempt
from django.views.decorators.csp import csp_override
from rest_framework.serializers import Serializer

from django_idempotency.internals.django.responses import (
    closers_of,
    copy_flags,
    find_flags,
    find_used_nonce,
    has_been_validated,
    post_render_callbacks,
    set_nonce,
)


def test_the_flag_of_a_decorator_is_copied_without_the_content(rf):
    target = HttpResponse("new")
    copy_flags(xframe_options_exempt(lambda request: HttpResponse("old"))(rf.get("/")), target)
    assert (target.xframe_options_exempt, target.content) == (True, b"new")


def test_the_closers_of_a_response_close_its_file():
    file = BytesIO()
    assert file.close in closers_of(FileResponse(file))


def test_callbacks_are_found_without_rendering():
    response = SimpleTemplateResponse("missing.html")
    response.add_post_render_callback(print)
    assert post_render_callbacks(response) == [print]


def test_forms_and_serializers_tell_whether_they_were_validated():
    for form in forms.Form({}), forms.formset_factory(forms.Form)({}), Serializer(data={}):
        assert not has_been_validated(form)
        form.is_valid()
        assert has_been_validated(form)


def test_a_nonce_is_found_only_after_its_use(rf):
    request = rf.get("/")
    ContentSecurityPolicyMiddleware(print).process_request(request)
    assert find_used_nonce(request) is None
    assert str(csp(request)["csp_nonce"]) == find_used_nonce(request)


def test_the_middleware_sends_the_nonce_that_was_set(rf):
    @csp_override({"script-src": [CSP.NONCE]})
    def view(request):
        set_nonce(request, "abc")
        return HttpResponse()

    response = ContentSecurityPolicyMiddleware(view)(rf.get("/"))
    assert response[CSP.HEADER_ENFORCE] == "script-src 'nonce-abc'"
    assert list(find_flags(response).values()) == [{"script-src": [CSP.NONCE]}]
