// Shows the status of one order. It needs no token, because the page has a link to the events of that order.

import { EventStream } from "./leat-events.js";

const output = /** @type {HTMLElement} */ (document.querySelector("[role=status]"));
const warning = document.getElementById("stale");
const { link, order, intervalMs } = output.dataset;

// The browser lacks the options of services.py. So a model of events that you erase needs its own `erased: "skip"`.
/** @type {import("./leat-events.js").Model<string>} */
const statusOfOrder = {
  name: "status",
  query: [{ types: ["ordered", "paid", "mailed", "cancelled"], tags: [`order:${order}`] }],
  initial: "unknown",
  apply: (_, { type }) => type,
};
const options = {
  intervalMs: intervalMs ? Number(intervalMs) : undefined,
  onOffline: () => warning.removeAttribute("hidden"),
  onOnline: () => warning.setAttribute("hidden", ""),
};

// Only the browser knows the visitor's time zone.
const deadline = document.querySelector("time");
if (deadline) deadline.textContent = new Date(deadline.dateTime).toLocaleString();

try {
  for await (const status of new EventStream(JSON.parse(link)).watch(statusOfOrder, options)) {
    output.textContent = status;
    if (status !== "ordered") document.getElementById("pay")?.remove();
    if (status === "mailed" || status === "cancelled") break;
  }
} catch (error) {
  // The link is not renewed, so a page that stays open costs nothing after an hour.
  warning.removeAttribute("hidden");
  throw error;
}
