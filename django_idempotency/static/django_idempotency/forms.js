// For forms with the template tag {% idempotency_key %}. Without this script, a form that is sent again after a change is
// refused, and a form that the Back button fetches anew has another key, so that it acts again.
"use strict";

// The braces keep these names from those of the page, which may have a createKey() too.
{
  // If the tag is beside a form that Turbo or htmx has fetched, this script runs again, and the form is a new one.
  const HAS_RUN = Symbol.for("django_idempotency");
  const isFirstRun = !window[HAS_RUN];
  window[HAS_RUN] = true;

  // Older browsers have none. A later script of the page may give this name to its menu.
  const { navigation } = window;

  // A key outside a form belongs to a script, such as that of htmx. A form around the cells of a table has fields
  // that are not inside its element.
  const findFields = () => [...document.querySelectorAll("input[name=_idempotency_key]")].filter(({ form }) => form);

  const findAction = (form) => form.getAttribute("action") ?? "";

  // The fields that came with the page.
  const original = new WeakSet();

  function keepKeys() {
    const fields = findFields();
    const descriptions = fields.map(({ form }) => describeForm(form));
    const all = descriptions.flat();
    descriptions.forEach(([exact, ...rough], index) => {
      if (original.has(fields[index])) {
        return;
      }
      original.add(fields[index]);
      const position = descriptions.slice(0, index).filter(([other]) => other === exact).length;
      const unambiguous = rough.filter((each) => all.indexOf(each) === all.lastIndexOf(each));
      keepKey(fields[index], [`${exact} ${position}`, ...unambiguous]);
    });
  }

  // The fields that a script has fetched later, as for a dialog. They are new, so they take no key from the history.
  const late = new WeakSet();

  function keepLateKey({ target }) {
    const form = target instanceof HTMLFormElement ? target : target.closest?.("button, input")?.form;
    const field = form && findFields().find((each) => each.form === form);
    if (field && document.readyState !== "loading" && !original.has(field) && !late.has(field)) {
      late.add(field);
      keepKey(field, []);
    }
  }

  // A page that stays may put a fresh form in the place of one that was sent. A spinner or another form does not count.
  // Returns a function that begins to watch for that. Hundreds of forms that all watch would freeze the page.
  function forgetIfReplaced(field) {
    const nameFields = ({ form }) => JSON.stringify([...findElements(form)].map(({ name }) => name));
    const [action, names] = [findAction(field.form), nameFields(field)];
    const isOfSameKind = (other) => findAction(other.form) === action && nameFields(other) === names;
    const replaces = (other) => !original.has(other) && other.value !== field.value && isOfSameKind(other);
    const observer = new MutationObserver(() => {
      if (!field.isConnected && findFields().some(replaces)) {
        observer.disconnect();
        writeSent(Object.fromEntries(Object.entries(readSent() ?? {}).filter(([, { key }]) => key !== field.value)));
      }
    });
    return () => observer.observe(document, { childList: true, subtree: true });
  }

  // Returns what a form can be recognised by, from exact to rough. The rows of a list may differ only in a button or a
  // hidden field. But the same form may come back with another button, or with the current time in a hidden field.
  function describeForm(form) {
    const action = findAction(form);
    const hidden = readHidden(form);
    const buttons = [...findElements(form)].filter(({ type }) => type === "submit").map(describeButton);
    return [{ action, hidden, buttons }, { action, hidden }, { action, buttons }, { action }].map(hash);
  }

  function keepKey(field, names) {
    const { form } = field;
    // As they are now: once it is clicked, a script may write "Please wait" on a button.
    const buttons = new Map([...findElements(form)].map((element) => [element, describeButton(element)]));
    const known = (isFirstRun && readSent()) || {};
    const before = names.map((name) => known[name]).find(Boolean);
    // The form may get back a button that it had before, as in lock, unlock, lock. The key of that time is used up.
    names.push(...Object.keys(known).filter((name) => known[name].key === before?.key));
    field.value = before?.key ?? field.value;
    let isSent = Boolean(before);
    let sentBy = before?.button;
    let unchanged = null;
    let isTouched = false;
    const watch = forgetIfReplaced(field);
    if (isSent) {
      watch();
    }

    // Another content is another order only if a person has changed it. Scripts do so too: an editor fills in its field
    // when the form is sent, and a captcha has another token each time. So remember what is there when the person
    // begins.
    const rememberContent = ({ target, key }) => {
      const isSending = key === "Enter" || target.closest?.("button, input")?.type === "submit";
      if (isSent && !isSending) {
        unchanged ??= readContent(form);
      }
    };
    addEventListener("pointerdown", rememberContent, { capture: true });
    addEventListener("keydown", rememberContent, { capture: true });
    addEventListener("blur", rememberContent); // The window loses the focus to an editor that is a frame.

    // A mask or a price that a script writes raises no such event. An editor in a frame takes the focus instead.
    addEventListener("input", ({ isTrusted }) => (isTouched ||= isTrusted), { capture: true });
    addEventListener("blur", () => (isTouched ||= document.activeElement?.tagName === "IFRAME"));

    const forgetChanges = () => {
      unchanged = null;
      isTouched = false;
    };
    // A script may stop a click, ask for more, and send it all by form.submit(). That is no change for the next click.
    navigation?.addEventListener?.("navigate", ({ formData }) => {
      if (formData?.get(field.name) === field.value) {
        forgetChanges();
      }
    });

    const rememberKey = () => {
      const sent = { key: field.value, button: sentBy };
      const all = readSent();
      watch();
      // Browsers limit how often the history may change, and a script may read the form at each keystroke.
      if (field.isConnected && names.some((name) => JSON.stringify(all?.[name]) !== JSON.stringify(sent))) {
        writeSent({ ...all, ...Object.fromEntries(names.map((name) => [name, sent])) });
      }
    };

    const updateKey = ({ submitter }) => {
      // A script may stop a click, such as for a captcha, and then send the form without saying by which button.
      const button = submitter ? (buttons.get(submitter) ?? describeButton(submitter)) : sentBy;
      const isChanged = isTouched && unchanged !== null && unchanged !== readContent(form);
      if (isChanged || (sentBy && button !== sentBy)) {
        field.value = createKey();
      }
      isSent = true;
      sentBy = button;
      forgetChanges();
      rememberKey();
    };
    // Before the other listeners of the page, which may send the form by themselves.
    form.addEventListener("submit", updateKey, { capture: true });
    // If a button has its own hx-post, htmx sends the form at the click, and there is no submit event.
    const updateKeyForHtmx = ({ target }) => {
      const button = target.closest?.("button, input[type=submit], input[type=button]");
      if (button?.form === form && findHtmxAddress(button)) {
        // Another kind of button may only check a field between two clicks on "Order", which must keep their key.
        updateKey({ submitter: button.type === "submit" ? button : null });
      }
    };
    document.addEventListener("click", updateKeyForHtmx, { capture: true });
    // After form.submit(), the form gets only this event.
    form.addEventListener("formdata", () => mayBeSending() && rememberKey());
    // A page that stays puts a new key into the field after each success.
    new MutationObserver(rememberKey).observe(field, { attributeFilter: ["value"] });
  }

  // A script that reads many forms at once does not send them. After 200 changes of the history, Chromium drops clicks.
  let formsRead = 0;

  function mayBeSending() {
    setTimeout(() => (formsRead = 0));
    return ++formsRead <= 10;
  }

  // The keys that were sent belong to an entry of the history. They are kept twice, because some pages replace its
  // state, and others clear the storage.
  const nameEntry = () => `idempotencyKeys ${navigation.currentEntry.key}`;

  // After history.replaceState(), Chromium forgets that a POST has fetched a page. Back would show an empty form.
  const [readState, writeState] = navigation?.currentEntry
    ? [() => navigation.currentEntry.getState(), (state) => navigation.updateCurrentEntry({ state })]
    : [() => history.state, (state) => history.replaceState(state, "")];

  function readSent() {
    try {
      return readState()?.idempotencyKeys ?? JSON.parse(sessionStorage.getItem(nameEntry()));
    } catch {
      return null; // The browser has no Navigation API, or forbids the storage.
    }
  }

  function writeSent(sent) {
    try {
      sessionStorage.setItem(nameEntry(), JSON.stringify(sent));
    } catch {
      // As above, or the storage is full. The state has to be enough then.
    }
    // A text or a list of the page has no room for them.
    const state = readState() ?? {};
    if (state.constructor === Object) {
      writeState({ ...state, idempotencyKeys: sent });
    }
  }

  // FNV-1a. Hidden fields may be large or secret, so they are not stored.
  function hash(value) {
    const mix = (sum, byte) => Math.imul(sum ^ byte, 0x01000193);
    return new TextEncoder().encode(JSON.stringify(value)).reduce(mix, 0x811c9dc5);
  }

  // These buttons of the admin choose the next page. What one of them has saved is not saved again by another.
  const SAVES = ["_save", "_addanother", "_continue"];

  function describeButton(button) {
    const choice = button.name && !SAVES.includes(button.name) ? [button.name, button.value] : [];
    return JSON.stringify([...choice, findHtmxAddress(button)?.value ?? button.getAttribute("formaction")]);
  }

  // Returns the attribute, because its value is empty if the address is that of the page.
  function findHtmxAddress(button) {
    return [...button.attributes].find(({ name }) => /^(data-)?hx-(post|put|patch)$/.test(name));
  }

  // A captcha changes these by itself. The server does not compare them either.
  const TOKENS = ["g-recaptcha-response", "h-captcha-response"];

  function findElements(form) {
    // If a field has the name "elements", then form.elements is that field.
    return Reflect.get(HTMLFormElement.prototype, "elements", form);
  }

  function readHidden(form) {
    const isToken = ({ name }) => ["_idempotency_key", "csrfmiddlewaretoken"].includes(name);
    const hidden = [...findElements(form)].filter((element) => element.type === "hidden" && !isToken(element));
    return hidden.map(({ name, value }) => [name, value]);
  }

  function readContent(form) {
    // A person cannot change a hidden field, but a script can do so all the time, such as with a price or a countdown.
    // In the admin's filter_horizontal, a person only highlights entries, and a script selects those that are sent.
    const isOfScript = (name) => findElements(form).namedItem(name)?.matches?.("[type=hidden], [multiple].filtered");
    const isOfPerson = (name) => !TOKENS.includes(name) && !isOfScript(name);
    const fields = [...new FormData(form)].filter(([name]) => isOfPerson(name));
    // A field without a file has an empty one, whose time is the current one each time.
    const modifiedAt = (value) => value.name && value.lastModified;
    return JSON.stringify(fields.map(([name, value]) => [name, value.name ?? value, value.size, modifiedAt(value)]));
  }

  function createKey() {
    // crypto.randomUUID() exists on HTTPS only. Sixteen bytes could look like a UUID of version 7, with a wrong time.
    const bytes = crypto.getRandomValues(new Uint8Array(20));
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  // Somebody who has opened the page anew begins something new. Chromium keeps the state of the old page.
  const [visit] = performance.getEntriesByType("navigation");
  if (isFirstRun && visit?.type !== "back_forward" && readSent()) {
    writeSent({});
  }

  // These events reach the window first, so the listeners that keepKey() then adds still get them.
  if (isFirstRun) {
    addEventListener("click", keepLateKey, { capture: true });
    addEventListener("submit", keepLateKey, { capture: true });
  }

  if (document.readyState === "loading") {
    // Somebody may click before the pictures are there, or while a slow script holds up the rest of the page.
    const keepKeysEarly = () => document.readyState === "loading" && keepKeys();
    addEventListener("submit", keepKeysEarly, { capture: true });
    document.addEventListener("readystatechange", keepKeys, { once: true });
    addEventListener("DOMContentLoaded", keepKeys); // A deferred script may have rendered the form anew.
  } else {
    keepKeys();
  }
}
