// Follows a stream with each token on stdin, over the transport in the argument. See ../revocation.rs.

import { createInterface } from "node:readline"
import { S2 } from "@s2-dev/streamstore"
import { from } from "./helpers.mjs"

const endpoints = { account: process.env.LEAT_URL, basin: process.env.LEAT_URL }

for await (const accessToken of createInterface({ input: process.stdin })) {
  const basin = new S2({ accessToken, endpoints }).basin("test-basin")
  const stream = basin.stream("s", { forceTransport: process.argv[2] })
  try {
    for await (const record of await stream.readSession(from(0))) console.log(record.body)
    console.log("ended")
  } catch {
    console.log("failed")
  }
}
