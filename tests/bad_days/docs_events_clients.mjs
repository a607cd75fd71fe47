import assert from "node:assert/strict";
import { test } from "node:test";
import { retried } from "./faults.mjs";
import page from "./page.mjs";

const { testBank: bank, balance, withdraw, command } = page;

test("a retried withdrawal of the whole balance succeeds once", async () => {
  await bank.append([{ type: "deposited", tags: ["account:1"], data: { cents: 100 } }]);
  const result = await retried(() => bank.decide(balance(1), withdraw(1, 100), command));
  assert.equal(result.isRepeat, true);
  assert.equal(await bank.state(balance(1)), 0);
});
