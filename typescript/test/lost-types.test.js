// The warnings about a step's value whose type does not survive JSON, and about a signal of an unexpected type.

import assert from "node:assert/strict";
import { test } from "node:test";
import { workflow } from "danube-tasks";
import { warningOfLostType } from "./node_modules/danube-tasks/dist/steps/lost-types.js";
import { connect, sharedBroker } from "./support.js";

const broker = await sharedBroker();
const warningOf = (name, result) => warningOfLostType({ name, target: "load", handlerSource: undefined }, result);

class Price {
  euros = 12;
}

test("a value that is no plain data is reported once, at any depth", () => {
  for (const [lost, result] of Object.entries({
    "an instance of Date": { orders: [null, { due: new Date(0) }] },
    "an instance of Map": new Map(),
    "an instance of Set": [new Set()],
    "an instance of Price": new Price(),
    "an instance of Buffer": Buffer.from("a"),
    "an instance of Uint8Array": { bytes: new Uint8Array(1) },
    "an array with undefined": [1, undefined],
    "an object with `toJSON`": { toJSON: () => 1 },
  })) {
    assert.ok(warningOf(lost, result).includes(`returns ${lost}, but`), lost);
    assert.equal(warningOf(lost, result), undefined);
  }
});

test("plain data and a step without a value are not reported", () => {
  for (const result of [null, 1, "a", [{ a: undefined }], Object.create(null), new Uint8Array(1)])
    assert.equal(warningOf("plain", result), undefined);
  assert.deepEqual([warningOf("send", undefined), warningOf("send", undefined)], [undefined, undefined]);
});

test("undefined is reported if the step also returns values", () => {
  assert.equal(warningOf("find", 5), undefined);
  assert.match(warningOf("find", undefined), /returns undefined, but the handler gets null/);
});

test("a worker reports the steps whose types are wrong, and no others", async (t) => {
  const client = connect(t, broker);
  const handler = async (ctx) => {
    await ctx.step("mail", () => undefined);
    const found = await ctx.step("search", () => [5].find((each) => each > 10));
    const due = await ctx.step("due", () => new Date(0));
    await ctx.step("typed", () => new Date(0), { resultType: (text) => new Date(text) });
    return [found, due];
  };
  await client.working(workflow("lossy", handler));
  const result = await client.result(await client.submit("lossy"), { timeout: 60 });
  assert.deepEqual(result, [null, "1970-01-01T00:00:00.000Z"]);
  const reported = client.logged.flatMap((line) => /step "(\w+)" returns/.exec(line)?.[1] ?? []);
  assert.deepEqual(reported, ["search", "due"]);
});

test("a worker reports once a signal whose type differs from the default, and keeps its value", async (t) => {
  const client = connect(t, broker);
  const waits = [
    { name: "amount", value: "5", options: { default: 0 } },
    { name: "amount", value: "6", options: { default: 0 } },
    { name: "items", value: {}, options: { default: [] } },
    { name: "fitting", value: 5, options: { default: 0 } },
    { name: "optional", value: "5", options: { default: null } },
    { name: "checked", value: "5", options: { default: false, valueType: Number } },
  ];
  const task = await client.submit("signalled");
  for (const { name, value } of waits) await client.signal(task, name, value);
  const handler = async (ctx) => {
    const values = [];
    for (const { name, options } of waits) values.push(await ctx.wait(name, { timeout: "1d", ...options }));
    return values;
  };
  await client.working(workflow("signalled", handler));
  assert.deepEqual(await client.result(task, { timeout: 60 }), ["5", "6", {}, 5, "5", 5]);
  const reported = client.logged.flatMap((line) => /signal "(\w+)" has the type/.exec(line)?.[1] ?? []);
  assert.deepEqual(reported, ["amount", "items"]);
});
