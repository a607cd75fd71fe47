// The model that the backend and the page of live.mjs share.

export { EventStream } from "leat-events"

export const newestGuests = {
  name: "newest-guests",
  query: [{ types: ["joined"] }],
  initial: [],
  erased: "skip",
  apply: (names, event) => [...names, event.data.name].slice(-3),
}
