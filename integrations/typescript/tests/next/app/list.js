// A Client Component, which takes only plain objects.
"use client";

import { createElement } from "react";

export function List({ rows }) {
  return createElement("output", null, rows.map(({ email }) => email).join());
}
