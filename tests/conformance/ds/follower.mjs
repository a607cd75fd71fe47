// Follows a stream with each token on stdin, in the live mode in the argument. See ../revocation.rs.

import { createInterface } from "node:readline"
import { stream } from "@durable-streams/client"

const url = `${process.env.LEAT_URL}/v1/stream/s`

for await (const token of createInterface({ input: process.stdin })) {
  const headers = { authorization: `Bearer ${token}` }
  const response = await stream({ url, headers, live: process.argv[2] })
  // The iterator reports the same error.
  response.closed.catch(() => {})
  try {
    for await (const message of response.jsonStream()) console.log(message)
    console.log("ended")
  } catch {
    console.log("failed")
  }
}
