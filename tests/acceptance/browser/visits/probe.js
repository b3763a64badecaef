// The first script of each page. It tells a test when the page has its answers, and reports the errors of forms.js.
window.probe = { pending: 0, stoppedAt: null, hasDelayed: false };

{
  const { fetch, setTimeout } = window;
  const now = performance.now.bind(performance);

  // With two timers, it ends after the timers that others set for the same answer.
  const end = () => setTimeout(() => setTimeout(() => probe.pending--));

  window.fetch = (...parts) => {
    probe.pending++;
    probe.lastFetch = fetch(...parts);
    probe.lastFetch.then(end, end);
    return probe.lastFetch;
  };

  const { send } = XMLHttpRequest.prototype;
  XMLHttpRequest.prototype.send = function (...parts) {
    probe.pending++;
    this.addEventListener("loadend", end, { once: true });
    return send.apply(this, parts);
  };

  // On a busy machine, a test needs seconds for a double click. So the page's time stops for it, apart from timers of
  // up to a quarter of a second, which is how long a person needs.
  probe.stopTime = () => Object.assign(probe, { stoppedAt: now(), hasDelayed: false });
  probe.resumeTime = () => (probe.stoppedAt = null);
  performance.now = () => probe.stoppedAt ?? now();
  window.setTimeout = (action, delay, ...parts) => {
    const isHeld = () => probe.stoppedAt !== null && delay > 250;
    const run = () => (isHeld() ? setTimeout(run, 20) : action(...parts));
    probe.hasDelayed ||= isHeld() && delay <= 1000;
    return setTimeout(run, delay);
  };

  addEventListener("error", ({ filename, message }) => {
    if (filename?.endsWith("/forms.js")) {
      navigator.sendBeacon("/aside/errors/", message);
    }
  });
}
