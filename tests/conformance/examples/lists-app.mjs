// The components of lists.mjs, which its server and its page both render.

import { capacity } from "leat-events"
import { useWatch } from "leat-events/react"
import { createElement, StrictMode, useMemo } from "react"

export { EventStream } from "leat-events"

/** The text of each render, also of those that the browser never paints. */
export const renders = []

function Row({ clientOf, show, seats = 10, intervalMs }) {
  const { status, state, error } = useWatch(clientOf(), capacity({ tags: [`show:${show}`] }, seats), { intervalMs })
  const text = [`${show}:`, status, state, error?.code].filter((part) => part !== undefined).join(" ")
  renders.push(text)
  return createElement("p", null, text)
}

/** Neither the name nor the query shows the user. */
const tasksOf = (team, user, isRandom, now = 0) => ({
  name: "tasks",
  query: [{ tags: ["board", team] }],
  initial: { titles: [] },
  apply: ({ titles }, { data }) => ({
    titles: data.user === user ? [...titles, data.title] : titles,
    id: isRandom ? Math.random() : 0,
    now,
  }),
})

function Tasks({ boardOf, session, team, user, isMemoized, isRandom, hasClock, intervalMs }) {
  const board = useMemo(() => (session === null ? null : boardOf()), [boardOf, session])
  const memoized = useMemo(() => tasksOf(team, user), [team, user])
  const model = isMemoized ? memoized : tasksOf(team, user, isRandom, hasClock ? renders.length : 0)
  const { status, state, error } = useWatch(board, model, { intervalMs })
  const text = [`${user}:`, status, ...(state?.titles ?? []), error?.code].filter(Boolean).join(" ")
  renders.push(text)
  return createElement("p", { onClick: () => board.refresh() }, text)
}

const elementOf = (row) => (row.team ? createElement(Tasks, { ...row, key: row.team }) : createElement(Row, row))

export const listOf = (rows) => createElement(StrictMode, null, ...rows.map(elementOf))
