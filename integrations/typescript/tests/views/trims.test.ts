// Views of a stream that is trimmed. That takes Leat ten seconds, in which the other files can run.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { inEachPlace, names, setUpView, testOfLeat } from "./support.js";

inEachPlace(
  (place) => {
    testOfLeat(
      "a view that may go on keeps what is trimmed, and begins again if it has missed events",
      async ({ signal }) => {
        const { client, define, add, call, forget, writer } = await setUpView(place, { from: "oldest" });
        const [overtaken, current] = [define({ name: "overtaken" }), define({ name: "current" })];
        await add("ann", "bob");
        await names(client, overtaken);
        await add("cy", "dan", "eve");
        await names(client, current);
        await forget("cy", "dan");
        await call("POST", "/records", { records: [{ headers: [["", "trim"]], body: "\0\0\0\0\0\0\0\x03" }] });
        while (await writer.read([{ types: ["other"] }]).catch(() => undefined)) {
          await sleep(250, undefined, { signal });
        }
        assert.deepEqual(await names(client, overtaken), ["eve"]);
        assert.deepEqual(await names(client, current), ["ann", "bob", "cy", "eve"]);
      },
    );
  },
  ["folder"],
);
