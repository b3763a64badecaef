"""The rules for a key that the tag ``{% idempotency_key %}`` has put into a form.

A program keeps its key until it has an answer. A browser does not: each page brings a new key, and the Back button
brings an old one. Follow Ann, whose first page has the key K1:

1. She makes a typo, and clicks twice. ``keys.py`` sees that the key of both requests is the form's, so the second
   waits for the first, and the first gets a ``Submission`` (``submissions.py``), which applies the rules below.
2. The view shows the form again, with the new key K2. ``errors.py`` finds the form's errors, although the status is
   200. The page is recorded under K1, so her second click gets the same page, and not a third key. ``pages.py`` empties
   the card's number in that record, and reads K2 from the page. The record notes K2.
3. The view has had no effect, so that record is *provisional*. If Ann went Back now, she could still correct the first
   page under K1. A page such as "Sold out", which has no form to try again, is replayed for only 30 seconds.
4. She corrects the typo, and clicks twice under K2. The view orders, queues the message "Thank you", and redirects. Her
   browser drops that response with its cookie, so ``messages.py`` queues the message again for the replay.
5. She goes Back twice, and corrects the first page again. The record of K1 names K2, under which she has ordered, so
   she gets 422, and no second order. ``problem_page.py`` tells her what to do. ``forms.js`` would give that change a
   new key, so it also sends K1, as a *former key*.

``claims/`` reads no page and no form. It gets these facts: ``is_of_form`` and ``former_keys`` of a ``KeyedRequest``,
the ``special_key`` and the idle page of a ``HandlerResult``, and the notes of the record. ``claims/corrections.py``
acts on them in steps 3 and 5.
"""
