"""The page for a refusal such as 409, for somebody who has sent a form and knows nothing of keys."""

import logging

from django.conf import settings
from django.template import TemplateDoesNotExist
from django.template.loader import render_to_string
from django.utils.html import format_html
from django.utils.translation import gettext as _, pgettext

from ...core import errors
from ...keys import from_form

logger = logging.getLogger("django_idempotency")

_TEMPLATE = "django_idempotency/problem.html"

# The styles are attributes, because htmx swaps this page into another, which a style sheet would restyle. They set no
# colour, so the page follows the browser's scheme, and stays readable where a Content Security Policy blocks them.
_PAGE = """<!doctype html><html lang="{language}"><meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark"><title>{title}</title>
<div style="max-width: 34rem; margin: 3rem auto; padding: 0 1rem; font: 1.0625rem/1.5 system-ui, sans-serif">
<h1 style="font-size: 1.5rem; line-height: 1.25">{title}</h1>
<p>{text}</p>{reference}{cause}
</div>"""

_FOOTNOTE = '\n<p style="font-size: 0.875rem; opacity: 0.75; overflow-wrap: anywhere">{}: {}</p>'


def render_problem_page(error: errors.IdempotencyError) -> str:
    """Return the project's own template if it has one, or else our page.

    That template gets ``title``, ``text`` and ``reference``, the id of the record. It must load no scripts: a reload
    has to send the old form with its old key, and under htmx or Turbo it would fetch a form with a new key.
    """
    advice = _advise(error)
    title, text = advice or (error.title, error.detail)
    try:
        return render_to_string(_TEMPLATE, {"title": title, "text": text, "reference": error.record_id})
    except TemplateDoesNotExist:
        pass
    except Exception:
        logger.exception("%s cannot be rendered. The refusal has a plain page instead.", _TEMPLATE)
    language = pgettext("the language of this translation", "en") if advice else "en"
    reference = format_html(_FOOTNOTE, "Reference", error.record_id) if error.record_id else ""
    cause = ""
    if advice and settings.DEBUG:
        cause = format_html(_FOOTNOTE, "For developers", f"{error.title}. {error.detail}")
    return format_html(_PAGE, language=language, title=title, text=text, reference=reference, cause=cause)


def _advise(error: errors.IdempotencyError) -> tuple[str, str] | None:
    """Return a title and what to do now, if it is known."""
    if error.retry_after is not None:
        # If a script has sent the form, as Turbo does, reloading fetches the form with a new key.
        text = _(
            "What you have sent will not be processed twice. If the form appears again instead, check whether it was "
            "processed before you send it again."
        )
        return _("Please reload this page in a moment"), text
    if isinstance(error, errors.Interrupted | errors.KeyLocked):
        text = _("Check first whether it was processed. If it was not, open its page anew, and send it again.")
        return _("This form may or may not have been processed"), text
    if isinstance(error, errors.KeyReused) and error.is_unfinished:
        text = _("What you sent first may still go through, without your changes. Please don't send it again.")
        return _("This form was sent before, and is still being processed"), text
    if isinstance(error, errors.KeyReused):
        # The first answer may have been an order, or a page of errors.
        text = _(
            "What you have sent now was not processed. Check whether the earlier form has gone through. If you still "
            "want to send this one, open its page anew."
        )
        return _("This form was sent before, with other content"), text
    if isinstance(error, errors.AnonymousScope):
        # The scope of a guest depends on their session. It may have expired, or have ended with their first click.
        text = _("If you have sent this form before, check first whether it was processed. Otherwise, open it anew.")
        return _("Your session has ended"), text
    if isinstance(error, errors.MissingKey) and error.place == from_form.place:
        # The page may be older than the tag, or its template may lack the tag.
        text = _(
            "Nothing has been processed. If you opened its page long ago, open it anew. Otherwise, the fault lies in "
            "that page, so please tell us about it."
        )
        return _("This form cannot be sent"), text
    return None
