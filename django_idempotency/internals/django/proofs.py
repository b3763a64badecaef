"""Prove that Django has each private name that we use. ``python -m tests.programs.renames`` finds a forgotten one."""

import io
import logging
import sys
from functools import cache, partial

from django import forms
from django.contrib.messages.storage.base import BaseStorage
from django.contrib.sessions.backends.base import SessionBase
from django.core.handlers import base, wsgi
from django.db import models, transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.dummy.base import DatabaseWrapper
from django.db.backends.utils import CursorWrapper
from django.forms.renderers import BaseRenderer
from django.http.multipartparser import MultiPartParser
from django.middleware.cache import FetchFromCacheMiddleware
from django.middleware.csp import ContentSecurityPolicyMiddleware
from django.template.response import SimpleTemplateResponse
from django.utils import functional, log
from django.views.decorators.csp import csp_override, csp_report_only_override

from ..patching import require

_require = partial(require, "django")


@cache  # A failure is not cached, so each check, request and claim fails.
def prove_names() -> None:
    request = wsgi.WSGIRequest({"REQUEST_METHOD": "GET", "wsgi.input": io.BytesIO()})
    _require(request, "_stream", "_read_started")
    _ = request.body, request.POST
    # A project without sessions or forms may name a serializer or a renderer that is gone, so neither is imported.
    response, session = SimpleTemplateResponse(""), SessionBase.__new__(SessionBase)
    ContentSecurityPolicyMiddleware(lambda _: response).process_request(request)
    _require(request, "_body", "_post", "_files", "_csp_nonce")
    csp_override({})(csp_report_only_override({})(lambda _: response))(request)
    log.log_response("", response=response, logger=logging.Logger("silent", logging.CRITICAL))  # noqa: LOG001
    _require(response, "_csp_config", "_csp_ro_config", "_has_been_logged")
    _require(response, "_resource_closers", "_post_render_callbacks")
    session.clear()
    _require(session, "_session_cache")
    _require(BaseStorage(request), "_queued_messages")
    _require(BaseStorage, "_loaded_messages")
    _require(base.BaseHandler, "_view_middleware", "_template_response_middleware", "_exception_middleware")
    _require(wsgi.LimitedStream(io.BytesIO(), 0), "_pos")
    _require(MultiPartParser, "sanitize_file_name")
    _require(forms.Form(renderer=BaseRenderer()), "_errors")
    _require(functional.SimpleLazyObject(list), "_wrapped")
    request.method = "POST"  # The middleware then asks no cache.
    FetchFromCacheMiddleware(lambda _: response).process_request(request)
    _require(request, "_cache_update_cache")
    if utilities := sys.modules.get("django.test.utils"):
        _require(utilities, "_TestState")

    connection = DatabaseWrapper({})
    _require(connection, "atomic_blocks", "savepoint_ids", "commit_on_exit", "run_on_commit", "_savepoint")
    _require(connection, "needs_rollback", "rollback_exc", "errors_occurred", "closed_in_transaction", "close_at")
    _require(connection, "execute_wrappers", "force_debug_cursor", "chunked_cursor", "init_connection_state")
    _require(CursorWrapper, "_execute")
    _require(transaction.Atomic(None, savepoint=True, durable=False), "_from_testcase")
    _require(transaction.non_atomic_requests(lambda: None), "_non_atomic_requests")
    _require(models.QuerySet(), "_db", "_iterable_class", "_raw_delete")
    _require(models.FileField.attr_class(None, models.FileField(), None), "_committed")  # type: ignore[arg-type]
    with BaseDatabaseSchemaEditor(connection, atomic=False) as editor:
        _require(editor, "deferred_sql")
