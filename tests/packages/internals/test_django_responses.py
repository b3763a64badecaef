from io import BytesIO

from django import forms
from django.http import FileResponse, HttpResponse
from django.template.response import SimpleTemplateResponse
from django.views.decorators.clickjacking import xframe_options_exempt
from rest_framework.serializers import Serializer

from django_idempotency.internals.django.responses import (
    closers_of,
    copy_marks,
    has_been_validated,
    post_render_callbacks,
)


def test_the_mark_of_a_decorator_is_copied_without_the_content(rf):
    target = HttpResponse("new")
    copy_marks(xframe_options_exempt(lambda request: HttpResponse("old"))(rf.get("/")), target)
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
