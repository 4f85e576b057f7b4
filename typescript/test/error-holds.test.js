// With `onError: "hold"`, an error of the handler's own code holds its task, and every other failure still ends it.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { InvalidPayload, PermanentError, StepFailed, StepRefused, worker, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";

const REASON = "would fail with TypeError: no customer";

const throwing = (error) => () => {
  throw error;
};
const bug = throwing(new TypeError("no customer"));
const fix = () => "shipped";
const lastAttempt = () => new TestContext(null, { isLastAttempt: true });

/** Returns a workflow that arms a refund, charges, and calls `then`. */
function order(then, { charge = () => "receipt", onError = "hold", resultType } = {}) {
  return workflow("orders", { onError }, async (ctx) => {
    await ctx.defer("refund", "refunds", null, { on: ["failed"] });
    await ctx.step("charge", charge, { resultType });
    return then(ctx);
  });
}

async function held(task, flow, options) {
  const error = await task.run(flow, options).catch((thrown) => thrown);
  assert.ok(error instanceof Held, String(error));
  assert.deepEqual(task.submitted, []);
  return error;
}

async function assertFails(task, flow, type) {
  await assert.rejects(task.run(flow), type);
  assert.deepEqual(
    task.submitted.map(({ topic }) => topic),
    ["refunds"],
  );
}

describe("holds on errors", { concurrency: true }, () => {
  test("a bug holds the task until a fix", async () => {
    const task = lastAttempt();
    const { reason, cause } = await held(task, order(bug), { replay: true });
    assert.equal(reason, REASON);
    assert.ok(cause instanceof TypeError);
    const entries = task.steps.length;
    await held(task, order(bug));
    assert.equal(task.steps.length, entries);
    assert.equal(await task.run(order(fix)), "shipped");
    assert.deepEqual(task.submitted, []);
  });

  test("a refusal holds the task until a fix or an acceptance", async () => {
    const refused = order((ctx) => ctx.step("", fix));
    const fixed = new TestContext();
    assert.match((await held(fixed, refused)).reason, /^would fail with StepRefused: .* a name has/);
    assert.equal(await fixed.run(order(fix)), "shipped");
    const accepted = new TestContext();
    accepted.accept((await held(accepted, refused)).reason);
    await assertFails(accepted, refused, StepRefused);
  });

  for (const strict of [false, true]) {
    test(`a step with a refusal inside ${strict ? "is final if it is strict" : "runs again after a fix"}`, async () => {
      const task = new TestContext();
      let runs = 0;
      const nesting = (ctx) => {
        runs++;
        return ctx.sleep("inner", "1s");
      };
      const flow = (fn) => order((ctx) => ctx.step("fee", fn, { args: [ctx], strict }));
      const { reason } = await held(task, flow(nesting), { replay: true });
      assert.match(reason, /StepRefused: step "inner" was refused: Invalid: it is inside/);
      assert.equal((await held(task, flow(nesting))).reason, reason);
      if (strict) await held(task, flow(fix));
      else assert.equal(await task.run(flow(fix)), "shipped");
      assert.equal(runs, 1);
    });
  }

  test("the default fails the task", () => assertFails(lastAttempt(), order(bug, { onError: "fail" }), TypeError));

  test("an earlier attempt is retried", () => assert.rejects(new TestContext().run(order(bug)), TypeError));

  test("accepting fails the task even if the message has changed", async () => {
    const task = lastAttempt();
    task.accept((await held(task, order(bug))).reason);
    await assertFails(task, order(throwing(new TypeError("no address"))), TypeError);
  });

  test("an acceptance covers neither another error nor a later one", async () => {
    const task = lastAttempt();
    task.accept((await held(task, order(bug))).reason);
    await held(task, order(throwing(new RangeError())));
    const later = (ctx) => ctx.step("ship", fix).then(bug);
    await held(task, order(later));
  });

  test("an error before recorded calls needs only one acceptance", async () => {
    const task = lastAttempt();
    await held(task, order(bug));
    const broken = workflow("orders", { onError: "hold" }, bug);
    task.accept((await held(task, broken)).reason);
    await assertFails(task, broken, TypeError);
  });

  test("a permanent error fails the task", async () => {
    const both = new AggregateError([new TypeError(), new PermanentError("fraud")]);
    for (const error of [new PermanentError("fraud"), new InvalidPayload("no address"), both])
      await assertFails(lastAttempt(), order(throwing(error)), error.constructor);
    await assertFails(lastAttempt(), order(fix, { charge: throwing(new PermanentError("declined")) }), StepFailed);
  });

  test("an error before the first entry fails the task unless it is a successor", async () => {
    const broken = workflow("orders", { onError: "hold" }, bug);
    await assert.rejects(lastAttempt().run(broken), TypeError);
    const first = lastAttempt();
    await first.run(workflow("orders", (ctx) => ctx.continueWith(1)));
    const { attributes } = first.successor;
    await held(new TestContext(1, { attributes, isLastAttempt: true }), broken);
  });

  test("a recorded value that does not fit holds the task at once", async () => {
    const task = new TestContext();
    await assert.rejects(task.run(order((ctx) => ctx.park("ship?"))), Parked);
    const retyped = order(fix, { resultType: throwing(new TypeError("not a number")) });
    const { reason } = await held(task, retyped);
    assert.match(reason, /^would fail with InvalidPayload: step "charge"/);
    task.accept(reason);
    await assertFails(task, retyped, InvalidPayload);
  });

  test("an assertion fails the test", async () => {
    const asserting = order(() => assert.fail("wrong"));
    await assertFails(lastAttempt(), asserting, assert.AssertionError);
  });

  test("the reason is one line that the broker takes", async () => {
    const { reason } = await held(lastAttempt(), order(throwing(new Error(`a\n${"\u{1f4b8}".repeat(5_000)}`))));
    assert.ok(reason.startsWith("would fail with Error: a \u{1f4b8}") && reason.isWellFormed());
    assert.ok(Buffer.byteLength(reason) <= 1_024);
  });

  test("the option is checked", () => {
    assert.throws(() => workflow("orders", { onError: "park" }, fix), /write "fail" or "hold"/);
    assert.throws(() => worker("orders", { onError: "hold" }, fix), /needs a `workflow`/);
  });
});
