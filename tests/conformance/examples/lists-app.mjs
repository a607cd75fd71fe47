// The components of lists.mjs, which its server and its page both render.

import { capacity } from "leat-events"
import { useWatch } from "leat-events/react"
import { createElement, StrictMode } from "react"

export { EventStream } from "leat-events"

/** The text of each render, also of those that the browser never paints. */
export const renders = []

function Row({ clientOf, show, seats = 10, intervalMs }) {
  const { status, state, error } = useWatch(clientOf(), capacity({ tags: [`show:${show}`] }, seats), { intervalMs })
  const text = [`${show}:`, status, state, error?.code].filter((part) => part !== undefined).join(" ")
  renders.push(text)
  return createElement("p", null, text)
}

export const listOf = (rows) => createElement(StrictMode, null, ...rows.map((row) => createElement(Row, row)))
