const PRICE = 2000;
const NOTHING = { record: "none", charges: 0, taken: 0 };
const $ = (selector) => document.querySelector(selector);
const euros = (cents) => `€${cents / 100}`;
const seconds = (count) => new Promise((resume) => setTimeout(resume, count * 1000));

// The key is made with the order and kept with it, so whoever reloads the page or closes the tab sends the same again.
// The trouble "rekey" is a page that makes a new key each time it loads. Then only the order prevents a second charge.
const readOrder = () => JSON.parse(localStorage.getItem("order"));
let order = readOrder();
// The last order with protection, and the last without.
const tried = JSON.parse(localStorage.getItem("tried")) ?? {};
let isBusy = false;

// All attempts at an order go the same way, in whichever tab. So the other way takes a new order.
async function startOrder(isProtected) {
  isBusy = true;
  if (order) show();
  const customer = await (await fetch("checkout/customers/", { method: "POST" })).json();
  order = {
    id: customer.order, token: customer.token, key: crypto.randomUUID(), isProtected,
    isPaid: false, isRefused: false, said: "no answer", wait: 0, attempts: [], facts: NOTHING,
  };
  localStorage.setItem("order", JSON.stringify(order));
  isBusy = false;
  show();
}

async function pay() {
  let trouble = "nothing"; // Only the first attempt goes wrong.
  if (!order.attempts.length) {
    order.trouble = trouble = $("[name=trouble]:checked").value;
  } else {
    order.attempts.at(-1).facts ??= order.facts; // None came if the page was left.
  }
  isBusy = true;
  const attempts = trouble === "tap" ? [send(), send()] : [send(trouble)];
  if (trouble === "reload" || trouble === "rekey") return location.reload();
  if (trouble === "close") return location.replace("closed/");
  await Promise.all(attempts);
  isBusy = false;
  await refreshFacts();
}

async function send(trouble = "nothing") {
  const attempt = { key: order.key, said: "asked to pay…" };
  order.attempts.push(attempt);
  show();
  const response = await fetch(`${order.isProtected ? "api" : "unprotected"}/orders/${order.id}/pay/`, {
    method: "POST",
    headers: { ...authHeaders(), "Content-Type": "application/json", "Idempotency-Key": order.key, "Goes-Wrong": trouble },
    body: JSON.stringify({ card: "good", amount: PRICE }),
    keepalive: true, // The request arrives even if the page is left.
  }).catch(() => null);
  order.said = attempt.said = describe(response);
  order.isPaid ||= Boolean(response?.ok);
  order.isRefused ||= isRefusedByOrder(response);
  await refreshFacts();
  attempt.facts = order.facts;
  const wait = Number(response?.headers.get("Retry-After"));
  for (order.wait = wait; order.wait > 0 && !order.isPaid; order.wait--) {
    show();
    await seconds(1);
  }
  if (wait && !order.isPaid) await send();
}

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
  const askedOrder = order; // A new order may start before the response arrives.
  const { key } = order.attempts.at(-1) ?? order;
  const response = await fetch(`checkout/facts/${key}/`, { headers: authHeaders() }).catch(() => null);
  if (response?.ok) askedOrder.facts = await response.json();
  // A page whose key was refused learns from the order how the other attempt has ended.
  askedOrder.isPaid ||= askedOrder.isRefused && askedOrder.facts.status === "paid";
  show();
}

function show() {
  if (readOrder()?.id !== order.id) return location.reload(); // Another tab has started a new order.
  localStorage.setItem("order", JSON.stringify(order));
  const isUnderWay = order.attempts.length > 0;
  if (isUnderWay) $(`[value=${order.trouble}]`).checked = true;
  if (!isBusy) $("#protection").checked = order.isProtected; // If busy, it may be set for the next order.
  $("#protection").disabled = isBusy;
  $("#troubles").disabled = isUnderWay;
  $("#on").textContent = $("#protection").checked ? "on" : "off";
  $("#pay").disabled = isBusy || order.isPaid;
  $("#pay").textContent = nameButton();
  $("#again").hidden = isBusy || !isUnderWay;
  $("#again").textContent = shouldOfferProtection() ? "New order, with protection" : "New order";
  $("#rows").replaceChildren(...[null, ...order.attempts].map(asRow));
  if (isUnderWay) tried[Boolean(order.isProtected)] = order;
  localStorage.setItem("tried", JSON.stringify(tried));
  Object.values(tried).forEach(showResult);
}

const shouldOfferProtection = () => order.isPaid && !order.isProtected;

function nameButton() {
  if (order.isPaid) return "Paid ✓";
  const said = order.said[0].toUpperCase() + order.said.slice(1);
  if (order.wait > 0) return `${said}, retrying in ${order.wait} s`;
  if (isBusy) return "Paying…";
  return order.attempts.length ? `${said}. Try again` : `Pay ${euros(PRICE)}`;
}

function asRow(attempt, number, all) {
  const firstKey = (order.attempts[0] ?? order).key;
  let said = `the key ${firstKey.slice(0, 4)}…`;
  if (attempt?.key === firstKey) said = `${number}. ${attempt.said}`;
  else if (attempt) said = `${number}. new key ${attempt.key.slice(0, 4)}…: ${attempt.said}`;
  // The last line shows what is true now, the others what was true then.
  const isLast = number === all.length - 1;
  let facts = order.facts;
  if (!attempt) facts = NOTHING;
  else if (!isLast && attempt.facts) facts = attempt.facts;
  const { record, taken } = facts;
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
addEventListener("storage", () => readOrder()?.id === order.id || location.reload());
$("#again").addEventListener("click", async () => {
  await startOrder(order.isProtected || shouldOfferProtection());
  $("#pay").focus();
});

if (order) {
  for (const attempt of order.attempts) if (!attempt.facts) order.said = attempt.said = "no answer";
  order.wait = 0;
  if (order.trouble === "rekey") order.key = crypto.randomUUID();
  await refreshFacts();
} else {
  await startOrder(false);
}
setInterval(() => document.hidden || refreshFacts(), 700);
