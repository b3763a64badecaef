// For forms with the template tag {% idempotency_key %}. Without this script, a form that is sent again after a change is
// refused, and a form that the Back button fetches anew has another key, so that it acts again.
"use strict";

// The braces keep these names from those of the page, which may have a createKey() too.
{
  function keepKeys() {
    // Somebody who has opened the page anew begins something new. Chromium keeps the state of the old page.
    const [visit] = performance.getEntriesByType("navigation");
    if (visit?.type !== "back_forward" && history.state) {
      const others = Object.entries(history.state).filter(([name]) => !name.startsWith("idempotencyKey "));
      history.replaceState(Object.fromEntries(others), "");
    }
    // A key outside a form belongs to a script, such as that of htmx.
    const fields = [...document.querySelectorAll("form input[name=idempotency_key]")];
    const actions = fields.map(({ form }) => `idempotencyKey ${form.getAttribute("action") ?? ""}`);
    // In a list with a form for each row, rows come and go. A hidden field may have the number of the row.
    const rows = fields.map(({ form }, index) => `${actions[index]} ${readHidden(form)}`);
    fields.forEach((field, index) => {
      const row = `${rows[index]} ${rows.slice(0, index).filter((other) => other === rows[index]).length}`;
      // Then it is the same form, although a hidden field may have another value, such as the current time.
      const isOnlyOne = actions.indexOf(actions[index]) === actions.lastIndexOf(actions[index]);
      keepKey(field, isOnlyOne ? [actions[index], row] : [row]);
    });
  }

  function keepKey(field, names) {
    const { form } = field;
    // As they are now: once it is clicked, a script may write "Please wait" on a button.
    const buttons = new Map([...findElements(form)].map((element) => [element, describeButton(element)]));
    let sentBy = null;
    let lastClick = null;
    let unchanged = null;
    let isTouched = false;

    const [visit] = performance.getEntriesByType("navigation");
    const before = visit?.type === "back_forward" && history.state?.[names[0]];
    if (before) {
      field.value = before.key;
      sentBy = before.button;
    }

    // Another content is another order only if a person has changed it. Scripts do so too: an editor fills in its field
    // when the form is sent, and a captcha has another token each time. So remember what is there when the person
    // begins.
    const rememberContent = ({ target, key }) => {
      const isSending = key === "Enter" || target.closest?.("button, input")?.type === "submit";
      if (sentBy !== null && !isSending) {
        unchanged ??= readContent(form);
      }
    };
    addEventListener("pointerdown", rememberContent, { capture: true });
    addEventListener("keydown", rememberContent, { capture: true });
    addEventListener("blur", rememberContent); // The window loses the focus to an editor that is a frame.

    // A mask or a price that a script writes raises no such event. An editor in a frame takes the focus instead.
    addEventListener("input", ({ isTrusted }) => (isTouched ||= isTrusted), { capture: true });
    addEventListener("blur", () => (isTouched ||= document.activeElement?.tagName === "IFRAME"));

    const updateKey = (event) => {
      const { submitter } = event;
      // A script may stop the form, such as for a captcha, and then send it by requestSubmit() without the button.
      const isResumed = !submitter && lastClick?.defaultPrevented;
      const button = isResumed ? sentBy : (buttons.get(submitter) ?? describeButton(submitter));
      lastClick = submitter ? event : lastClick;
      const isChanged = isTouched && unchanged !== null && unchanged !== readContent(form);
      if (sentBy !== null && (isChanged || button !== sentBy)) {
        field.value = createKey();
      }
      sentBy = button;
      unchanged = null;
      isTouched = false;
      const sent = { key: field.value, button };
      history.replaceState({ ...history.state, ...Object.fromEntries(names.map((name) => [name, sent])) }, "");
    };
    // Before the other listeners of the page, which may send the form by themselves.
    form.addEventListener("submit", updateKey, { capture: true });
  }

  // These buttons of the admin choose the next page. What one of them has saved is not saved again by another.
  const SAVES = ["_save", "_addanother", "_continue"];

  function describeButton(button) {
    const choice = button?.name && !SAVES.includes(button.name) ? [button.name, button.value] : [];
    return JSON.stringify([...choice, button?.getAttribute("formaction")]);
  }

  // A captcha changes these by itself. The server does not compare them either.
  const TOKENS = ["g-recaptcha-response", "h-captcha-response"];

  function findElements(form) {
    // If a field has the name "elements", then form.elements is that field.
    return Reflect.get(HTMLFormElement.prototype, "elements", form);
  }

  function readHidden(form) {
    const isToken = ({ name }) => ["idempotency_key", "csrfmiddlewaretoken"].includes(name);
    const hidden = [...findElements(form)].filter((element) => element.type === "hidden" && !isToken(element));
    return JSON.stringify(hidden.map(({ name, value }) => [name, value]));
  }

  function readContent(form) {
    // A person cannot change a hidden field, but a script can do so all the time, such as with a price or a countdown.
    const isOfPerson = (name) => !TOKENS.includes(name) && findElements(form).namedItem(name)?.type !== "hidden";
    const fields = [...new FormData(form)].filter(([name]) => isOfPerson(name));
    // A field without a file has an empty one, whose time is the current one each time.
    const modifiedAt = (value) => value.name && value.lastModified;
    return JSON.stringify(fields.map(([name, value]) => [name, value.name ?? value, value.size, modifiedAt(value)]));
  }

  function createKey() {
    // crypto.randomUUID() exists on HTTPS only.
    const bytes = crypto.getRandomValues(new Uint8Array(16));
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  // Do not wait for the pictures of the page: somebody may click before they are there.
  if (document.readyState === "loading") {
    addEventListener("DOMContentLoaded", keepKeys);
  } else {
    keepKeys();
  }
}
