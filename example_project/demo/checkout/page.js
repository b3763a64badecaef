const PRICE = 2000;
const NOTHING = { record: "none", charges: 0, taken: 0 };
const $ = (selector) => document.querySelector(selector);
const euros = (cents) => `€${cents / 100}`;
const seconds = (count) => new Promise((resume) => setTimeout(resume, count * 1000));

// The key is made with the order and kept with it, so whoever reloads the page or closes the tab sends the same again.
// The trouble "rekey" is a page that makes a new key each time it loads. Then only the order prevents a second charge.
const readOrder = () => JSON.parse(localStorage.getItem("order"));
let order = readOrder();
// Each tab asks the server for the facts, and stores the order only when it acts. Otherwise it would erase another's.
let facts = order?.facts ?? NOTHING;
let busyWith = "";
let wait = 0;
let isOffline = false;

// Return null if no whole answer comes. A network that is cut may also stay silent, so there is a time limit.
async function ask(url, options) {
  try {
    const response = await fetch(url, { ...options, signal: AbortSignal.timeout(20_000) });
    return { ok: response.ok, status: response.status, headers: response.headers, text: await response.text() };
  } catch {
    return null;
  }
}

// Take over what other tabs have stored. Return false if one has started a new order.
function catchUp() {
  const stored = readOrder();
  if (stored?.id !== order?.id) {
    location.reload();
    return false;
  }
  order = stored;
  return true;
}

function changeOrder(change) {
  if (!catchUp()) return;
  change();
  localStorage.setItem("order", JSON.stringify(order));
}

// All attempts at an order go the same way, in whichever tab. So the other way takes a new order.
async function startOrder(isProtected) {
  busyWith = "One moment…";
  show();
  const response = await ask("checkout/customers/", { method: "POST" });
  isOffline = !response?.ok;
  if (response?.ok) {
    const customer = JSON.parse(response.text);
    facts = NOTHING;
    order = {
      id: customer.order,
      token: customer.token,
      key: crypto.randomUUID(),
      isProtected,
      isPaid: false,
      isRefused: false,
      said: "no answer",
      attempts: [],
      facts,
    };
    localStorage.setItem("order", JSON.stringify(order));
  }
  busyWith = "";
  show();
}

async function pay() {
  let trouble = "nothing"; // Only the first attempt goes wrong.
  changeOrder(() => {
    if (!order.attempts.length) order.trouble = trouble = $("[name=trouble]:checked").value;
    else order.attempts.at(-1).facts ??= facts; // None came if the page was left.
  });
  busyWith = "Paying…";
  const attempts = trouble === "tap" ? [send(), send()] : [send(trouble)];
  if (trouble === "reload" || trouble === "rekey") return location.reload();
  if (trouble === "close") return location.replace("closed/");
  await Promise.all(attempts);
  busyWith = "";
  show();
  await refreshFacts();
}

async function send(trouble = "nothing") {
  changeOrder(() => order.attempts.push({ key: order.key, said: "asked to pay…" }));
  const number = order.attempts.length - 1;
  show();
  const response = await ask(`${order.isProtected ? "api" : "unprotected"}/orders/${order.id}/pay/`, {
    method: "POST",
    headers: {
      ...authHeaders(),
      "Content-Type": "application/json",
      "Idempotency-Key": order.key,
      "Goes-Wrong": trouble,
    },
    body: JSON.stringify({ card: "good", amount: PRICE }),
    keepalive: true, // The request arrives even if the page is left.
  });
  changeOrder(() => {
    order.said = order.attempts[number].said = describe(response);
    order.isPaid ||= Boolean(response?.ok);
    order.isRefused ||= isRefusedByOrder(response);
  });
  await refreshFacts();
  changeOrder(() => (order.facts = order.attempts[number].facts = facts));
  const retryAfter = Number(response?.headers.get("Retry-After"));
  for (wait = retryAfter; wait > 0 && !isPaid(); wait--) {
    show();
    await seconds(1);
  }
  wait = 0;
  if (retryAfter && !isPaid()) await send();
}

// A page whose key was refused learns from the order how the other attempt has ended.
const isPaid = () => order.isPaid || (order.isRefused && facts.status === "paid");

// The 409 of a key that is still running says when to retry. That of the order is final.
const isRefusedByOrder = (response) => response?.status === 409 && !response.headers.has("Retry-After");

function describe(response) {
  if (!response) return "no answer";
  if (response.ok) return response.headers.has("Idempotent-Replayed") ? "paid (the first answer)" : "paid";
  if (isRefusedByOrder(response)) return "already paid, or being paid";
  return { 409: "still running", 503: "not known yet" }[response.status] ?? `error ${response.status}`;
}

const authHeaders = () => ({ Authorization: `Token ${order.token}` });

async function refreshFacts() {
  if (!order) return;
  const { id } = order;
  const { key } = order.attempts.at(-1) ?? order;
  const response = await ask(`checkout/facts/${key}/`, { headers: authHeaders() });
  if (order.id !== id) return; // A new order has started meanwhile.
  isOffline = !response;
  if (response?.ok) facts = JSON.parse(response.text);
  show();
}

function show() {
  if (!catchUp()) return;
  const isBusy = Boolean(busyWith);
  $("#offline").hidden = !isOffline;
  $("#again").hidden = isBusy || order?.attempts.length === 0;
  if (!order) return;
  const isUnderWay = order.attempts.length > 0;
  if (isUnderWay) $(`[value=${order.trouble}]`).checked = true;
  if (!isBusy) $("#protection").checked = order.isProtected; // If busy, it may be set for the next order.
  $("#protection").disabled = isBusy;
  $("#troubles").disabled = isUnderWay;
  $("#on").textContent = $("#protection").checked ? "on" : "off";
  $("#pay").disabled = isBusy || isPaid();
  $("#pay").textContent = nameButton();
  $("#again").textContent = shouldOfferProtection() ? "New order, with protection" : "New order";
  $("#rows").replaceChildren(...[null, ...order.attempts].map(asRow));
  // The last order with protection, and the last without.
  const tried = JSON.parse(localStorage.getItem("tried")) ?? {};
  if (isUnderWay) {
    tried[Boolean(order.isProtected)] = { ...order, isPaid: isPaid(), facts };
    localStorage.setItem("tried", JSON.stringify(tried));
  }
  Object.values(tried).forEach(showResult);
}

const shouldOfferProtection = () => isPaid() && !order.isProtected;

function nameButton() {
  if (isPaid()) return "Paid ✓";
  const said = order.said[0].toUpperCase() + order.said.slice(1);
  if (wait > 0) return `${said}, retrying in ${wait} s`;
  if (busyWith) return busyWith;
  return order.attempts.length ? `${said}. Try again` : `Pay ${euros(PRICE)}`;
}

function asRow(attempt, number, all) {
  const firstKey = (order.attempts[0] ?? order).key;
  let said = `the key ${firstKey.slice(0, 4)}…`;
  if (attempt?.key === firstKey) said = `${number}. ${attempt.said}`;
  else if (attempt) said = `${number}. new key ${attempt.key.slice(0, 4)}…: ${attempt.said}`;
  // The last line shows what is true now, the others what was true then.
  const isLast = number === all.length - 1;
  let shown = facts;
  if (!attempt) shown = NOTHING;
  else if (!isLast && attempt.facts) shown = attempt.facts;
  const { record, taken } = shown;
  const row = document.createElement("tr");
  for (const text of [said, record, euros(taken)]) row.insertCell().textContent = text;
  return row;
}

function showResult({ isProtected, isPaid, attempts, facts: { charges, taken } }) {
  const result = $(isProtected ? "#with" : "#without");
  let verdict = "Did you pay?";
  result.className = "open";
  if (charges > 1) {
    const times = charges === 2 ? "twice" : `${charges} times`;
    verdict = `You paid ${times}, ${euros(taken)}`;
    result.className = "bad";
  } else if (isPaid) {
    verdict = "You paid once";
    result.className = "good";
  }
  // Screen readers announce each write, so write only if the text has changed.
  if (result.querySelector("output").textContent !== verdict) result.querySelector("output").textContent = verdict;
  result.querySelector("p").textContent = `${count(attempts.length, "request")}, ${count(charges, "charge")}`;
}

const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

$("#pay").addEventListener("click", pay);
$("#protection").addEventListener("change", async ({ target }) => {
  await startOrder(target.checked);
  target.focus();
});
addEventListener("storage", ({ key }) => key !== "tried" && catchUp() && refreshFacts());
$("#again").addEventListener("click", async () => {
  await startOrder(order ? order.isProtected || shouldOfferProtection() : false);
  $("#pay").focus();
});

if (order) {
  changeOrder(() => {
    for (const attempt of order.attempts) if (!attempt.facts) order.said = attempt.said = "no answer";
    if (order.trouble === "rekey") order.key = crypto.randomUUID();
  });
  await refreshFacts();
} else {
  await startOrder(false);
}
setInterval(() => document.hidden || refreshFacts(), 700);
