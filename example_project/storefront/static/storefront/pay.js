// Load this file after Stripe.js.

// The page needs #payment for Stripe's form, the button #pay, #message for errors, and with sessions {% csrf_token %}.
// Call it only when the customer asks to pay: it creates the intent, which keeps a saved card from being charged.
async function showPayButton(stripe, order) {
  const orderPage = `${location.origin}/orders/${order.id}/`; // your page after Pay
  const message = document.querySelector("#message");
  const csrfToken = document.querySelector("[name=csrfmiddlewaretoken]")?.value ?? "";
  let response, body;
  try {
    response = await fetch(`/shop/orders/${order.id}/pay/`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-CSRFToken": csrfToken },
      body: JSON.stringify({ amount: order.amount }),
    });
    body = await response.json();
  } catch {
    // The network is down, or a proxy has answered with HTML.
    message.textContent = "Please try again later.";
    return;
  }
  if (response.status === 200) return location.assign(orderPage);
  if (response.status === 409) return location.assign(`${orderPage}?old-tab`);
  if (!response.ok) {
    message.textContent = body.detail ?? "Please try again later.";
    return;
  }

  const elements = stripe.elements({ clientSecret: body.client_secret });
  elements.create("payment").mount("#payment");
  document.querySelector("#pay").onclick = async () => {
    // Unless there is an error, the browser leaves for orderPage.
    const { error } = await stripe.confirmPayment({ elements, confirmParams: { return_url: orderPage } });
    // This tab is old: its intent has been paid or canceled meanwhile.
    if (error.code === "payment_intent_unexpected_state") return location.assign(`${orderPage}?old-tab`);
    message.textContent = error.message;
  };
}

// For the page after Pay. It takes the body of GET /shop/orders/<id>/, and not the parameters that Stripe adds to the
// page's URL, because anybody can edit those. With `next`, "pay" offers the Pay button, and "ask" repeats the GET soon.
function describeOrder({ status, payment }) {
  // The URL only chooses the words: a tab whose click has come too late must not look like a second payment.
  const isOldTab = new URLSearchParams(location.search).has("old-tab");
  if (status === "paid" && isOldTab) return { text: "This order is paid already." };
  if (status === "paid") return { text: "Thank you. Your order is paid." };
  if (status === "canceled") return { text: "This order is canceled." };
  if (status === "open" || payment.startsWith("requires_")) return { text: "Your order is not paid yet.", next: "pay" };
  if (payment === "processing") return { text: "Your bank is processing the payment. We will send you a receipt." };
  return { text: "We are confirming your payment.", next: "ask" };
}
