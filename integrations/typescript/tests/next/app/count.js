// A Client Component with the hook, which the server renders, too.
"use client";

import { EventStream } from "leat-events";
import { useWatch } from "leat-events/react";
import { createElement, useMemo } from "react";

const registrations = {
  name: "registrations",
  query: [{ types: ["registered"] }],
  initial: 0,
  apply: (count) => count + 1,
};

export function Count({ link }) {
  const desk = useMemo(() => new EventStream({ ...link, codeVersion: "build-1" }), [link]);
  const { status, state } = useWatch(desk, registrations);
  return createElement("p", null, state ?? status);
}
