// The script of the page of an order, which becomes static/order.js.

import { followOrder } from "./page.ts";

const output = document.querySelector<HTMLElement>("[role=status]")!;
const warning = document.querySelector<HTMLElement>("#stale")!;
const { link = "", order = "", intervalMs } = output.dataset;
const options = {
  intervalMs: intervalMs ? Number(intervalMs) : undefined,
  onOffline: () => warning.removeAttribute("hidden"),
  onOnline: () => warning.setAttribute("hidden", ""),
};

// Only the browser knows the visitor's time zone.
const deadline = document.querySelector("time");
if (deadline) deadline.textContent = new Date(deadline.dateTime).toLocaleString();

try {
  for await (const status of followOrder(JSON.parse(link), order, options)) {
    output.textContent = status;
    if (status !== "ordered") document.querySelector("#pay")?.remove();
  }
} catch (error) {
  // The link is not renewed, so a page that stays open costs nothing after an hour.
  warning.removeAttribute("hidden");
  throw error;
}
