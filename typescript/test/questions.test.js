// `ctx.ask`. The shared scenarios in `interop/workers` cover crashes, retries, warnings and the broker's side.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { StepFailed, StepRefused, WaitTimeout, worker, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { connect, localBroker, untilState } from "./support.js";

const OTHER_TEXT = "would ask `refund` with another text than it has recorded";

class Refunds {
  task = new TestContext();
  notified = [];
  paid = [];
  notify = (signal) => this.notified.push(signal);
  pay = (euros) => void this.paid.push(euros);

  refunding(amounts, { name = "refund", ...options } = {}) {
    return async (ctx) => {
      for (const euros of amounts) {
        if (await ctx.ask(name, `Refund ${euros}?`, { notify: this.notify, ...options }))
          await ctx.step("pay", this.pay, { args: [euros] });
      }
    };
  }

  run(handler, replay = false) {
    return this.task.run(workflow("refunds", handler), { replay });
  }

  /** Returns the reason for which the task parks or is held. */
  async stop(handler, isHeld = false) {
    const error = await this.run(handler).catch((thrown) => thrown);
    assert.ok(error instanceof Parked, error);
    assert.equal(error instanceof Held, isHeld, error.reason);
    return error.reason;
  }
}

describe("answers", () => {
  test("only yes approves", async () => {
    const refunds = new Refunds();
    const answers = [true, "yes", "TRUE", false, "No", "false", 1, "ok", null, [true]];
    for (const answer of answers) refunds.task.answerQuestion("refund", answer);
    await refunds.run(refunds.refunding([...answers.keys()]), true);
    assert.deepEqual(refunds.paid, [0, 1, 2]);
    assert.equal(refunds.notified.length, answers.length);
    assert.equal(new Set(refunds.notified).size, answers.length);
  });

  test("a spare answer reaches neither the next question nor a successor", async () => {
    const refunds = new Refunds();
    const handler = async (ctx) => {
      await refunds.refunding([20, 9000])(ctx);
      return ctx.continueWith(null);
    };
    await refunds.stop(handler);
    refunds.task.sendSignal(refunds.notified[0], true);
    refunds.task.sendSignal(refunds.notified[0], true);
    assert.equal(await refunds.stop(handler), `waiting for signal "${refunds.notified[1]}"; asks "Refund 9000?"`);
    refunds.task.answerQuestion("refund", false);
    refunds.task.answerQuestion("refund", true);
    await refunds.run(handler);
    assert.deepEqual([refunds.paid, refunds.task.successor.steps], [[20], []]);

    refunds.task = refunds.task.successor;
    await refunds.stop(handler);
    assert.deepEqual(refunds.paid, [20, 20]);
  });

  test("a timeout gives the default, and a late answer is lost", async () => {
    const refunds = new Refunds();
    refunds.task.answerQuestion("refund", true, { after: "4d" });
    await refunds.run(refunds.refunding([20, 9000], { timeout: "3d", default: false }), true);
    assert.deepEqual([refunds.paid, refunds.task.elapsed], [[], 6 * 86_400]);
    refunds.task = new TestContext();
    await refunds.run(refunds.refunding([20], { timeout: "3d", default: true }));
    assert.deepEqual(refunds.paid, [20]);
    refunds.task = new TestContext();
    await assert.rejects(refunds.run(refunds.refunding([20], { timeout: "3d", default: undefined })), WaitTimeout);
  });

  test("bad arguments record nothing", async () => {
    const refunds = new Refunds();
    const { notify } = refunds;
    await refunds.run(async (ctx) => {
      await assert.rejects(ctx.ask(1, "?"), TypeError);
      await assert.rejects(ctx.ask("n".repeat(151), "?"), StepRefused);
      await assert.rejects(ctx.ask("refund", 20), TypeError);
      await assert.rejects(ctx.ask("refund", ""), StepRefused);
      await assert.rejects(ctx.ask("refund", "?".repeat(65_537)), StepRefused);
      await assert.rejects(ctx.ask("refund", "?", { timeout: "soon" }), /soon/);
      await assert.rejects(ctx.ask("refund", "?", { default: "no" }), TypeError);
      await assert.rejects(ctx.ask("refund", "?", { notify: "ann" }), TypeError);
      await assert.rejects(ctx.ask("refund", "?", { notify, notifyOptions: { retries: -1 } }), RangeError);
      await assert.rejects(ctx.ask("refund", "?", { notify, retries: 1 }), TypeError);
    });
    await assert.rejects(refunds.task.run(worker("refunds", refunds.refunding([20]))), /needs a workflow/);
    assert.deepEqual(refunds.task.steps, []);
  });

  test("notify has the options of a step, and its value is ignored", async () => {
    const refunds = new Refunds();
    const notify = (signal) => {
      if (refunds.notify(signal) !== 2) throw new Error("no connection");
      return Symbol("not JSON");
    };
    refunds.task.answerQuestion("refund", true);
    const handler = refunds.refunding([20, 30], { notify, notifyOptions: { retries: 1, backoff: "1h" } });
    await assert.rejects(refunds.run(handler, true), (error) => error instanceof StepFailed);
    assert.deepEqual([refunds.paid, refunds.task.elapsed], [[20], 7_200]);
  });

  test("equal questions with another notify get one warning", async (t) => {
    const broker = await localBroker();
    t.after(() => broker.close());
    const warnings = [];
    const client = connect(t, broker, { logger: { ...console, warn: (text) => warnings.push(text) } });
    const approve = (id, signal) => client.signal(id, signal, true);
    const payouts = workflow("payouts", async (ctx) => {
      const shared = (signal) => approve(ctx.id, signal);
      for (const person of ["Ann", "Bob", "Cy"]) {
        await ctx.ask("named", `Pay ${person}?`, { notify: (signal) => approve(ctx.id, signal) });
        await ctx.ask("shared", "Pay?", { notify: shared });
        await ctx.ask("payout", "Pay?", { notify: (signal) => approve(ctx.id, signal) });
      }
    });
    const working = await client.working(payouts);
    await client.result(await client.submit(payouts));
    await working.close();
    assert.equal(warnings.length, 1);
    assert.match(warnings[0], /"payout" is repeated with the same text but another `notify`/);
  });

  test("a client lists a question, and warns of a dropped answer", async (t) => {
    const broker = await localBroker();
    t.after(() => broker.close());
    const warnings = [];
    const client = connect(t, broker, { logger: { ...console, warn: (text) => warnings.push(text) } });
    const asking = workflow("refunds", async (ctx) => [await ctx.ask("refund", "Refund?"), await ctx.wait("end")]);
    const task = await client.submit(asking, null);
    const working = await client.working(asking);
    await untilState(client, task, "parked");
    const info = await client.get(task);
    assert.deepEqual(info.questions, [{ signal: info.signals[0], text: "Refund?" }]);
    const dropped = () => warnings.filter((text) => text.includes("has dropped the answer")).length;
    await client.signal(task, info.signals[0], true);
    assert.equal(dropped(), 0);
    await client.signal(task, info.signals[0], false);
    assert.equal(dropped(), 1);
    await client.signal(task, "end");
    assert.deepEqual(await client.result(task), [true, null]);
    await working.close();
  });
});

describe("branches", () => {
  test("concurrent questions come first in the reason", async () => {
    const refunds = new Refunds();
    const { notify, task } = refunds;
    const handler = (ctx) => Promise.all([ctx.wait("go"), ctx.ask("a", "A?", { notify }), ctx.ask("b", "B?")]);
    const reason = /^waiting for signal "x-\S+" or "x-\S+" or "go"; asks ("A\?", "B\?"|"B\?", "A\?")$/;
    assert.match(await refunds.stop(handler), reason);
    task.answerQuestion("b", true);
    task.answerQuestion("a", false, { after: "1h" });
    task.sendSignal("go", 1);
    assert.deepEqual(await refunds.run(handler, true), [1, false, true]);
  });

  for (const form of ["promise", "function"]) {
    test(`a question wins or loses a race as a ${form}`, async () => {
      const refunds = new Refunds();
      const handler = async (ctx) => {
        const ask = () => ctx.ask("refund", "?", { notify: refunds.notify });
        const race = () => ctx.race([form === "promise" ? ask() : ask, ctx.sleep("nap", "1d")]);
        const winners = [await race(), await race()];
        await ctx.sleep("end", "1d");
        return winners;
      };
      refunds.task.answerQuestion("refund", false, { after: "25h" });
      refunds.task.answerQuestion("refund", true, { after: "26h" });
      assert.deepEqual(await refunds.run(handler, true), [
        { index: 1, value: undefined },
        { index: 0, value: true },
      ]);
      assert.equal(refunds.notified.length, 2);
      const { value } = refunds.task.steps.find(({ tag }) => tag === "race");
      assert.deepEqual(value.cancelled, [`wait refund/${refunds.notified[0]}`]);
    });
  }
});

describe("deploys", () => {
  test("another text is held until it is accepted", async () => {
    const refunds = new Refunds();
    await refunds.stop(refunds.refunding([20]));
    refunds.task.answerQuestion("refund", true);
    assert.equal(await refunds.stop(refunds.refunding([2000]), true), OTHER_TEXT);
    assert.deepEqual(refunds.paid, []);
    refunds.task.accept(OTHER_TEXT);
    await refunds.run(refunds.refunding([2000]));
    assert.deepEqual([refunds.paid, refunds.notified.length], [[2000], 1]);
  });

  test("a reordered loop is held", async () => {
    const refunds = new Refunds();
    refunds.task.answerQuestion("refund", true);
    await refunds.stop(refunds.refunding([20, 9000]));
    refunds.task.answerQuestion("refund", true);
    await refunds.stop(refunds.refunding([9000, 20]), true);
    assert.deepEqual(refunds.paid, [20]);
  });

  test("a renamed question is held", async () => {
    const refunds = new Refunds();
    await refunds.stop(refunds.refunding([20]));
    const reason = await refunds.stop(refunds.refunding([20], { name: "other" }), true);
    assert.equal(reason, "would run `other`, but has not reached its recorded `refund`");
  });

  test("one acceptance covers an added question", async () => {
    const refunds = new Refunds();
    const code = (asks) => async (ctx) => {
      if (asks) await ctx.ask("refund", "?", { notify: refunds.notify });
      await ctx.step("first", refunds.pay, { args: [1] });
      await ctx.step("second", refunds.pay, { args: [2] });
      await ctx.wait("go");
    };
    await refunds.stop(code(false));
    refunds.task.accept(await refunds.stop(code(true), true));
    refunds.task.answerQuestion("refund", true);
    refunds.task.sendSignal("go");
    await refunds.run(code(true));
    assert.deepEqual([refunds.paid, refunds.notified.length], [[1, 2], 1]);
  });

  test("a question never takes the entry of a step", async () => {
    const refunds = new Refunds();
    await refunds.stop(async (ctx) => {
      await ctx.step("refund", refunds.pay, { args: [20] });
      await ctx.park("later");
    });
    const reason = await refunds.stop(refunds.refunding([20]), true);
    assert.equal(reason, "would ask `refund`, but has recorded a step with that name (accepting has no effect)");
    refunds.task.accept(reason);
    await refunds.stop(refunds.refunding([20]), true);
    assert.deepEqual(refunds.notified, []);
  });
});

test("a worker warns once of a text that listings cut", async (t) => {
  const broker = await localBroker();
  const client = connect(t, broker);
  t.after(() => broker.close());
  const asking = workflow("texts", async (ctx) => {
    const options = { timeout: 0.001, default: false };
    await ctx.ask("fitting", "é".repeat(299), options);
    await ctx.ask("lengthy", "é".repeat(300), options);
    await ctx.ask("lengthy", "a".repeat(700), options);
  });
  await client.working(asking);
  await client.result(await client.submit(asking), { timeout: 60 });
  const reported = client.logged.flatMap((line) => /listings cut the question "(\w+)"/.exec(line)?.[1] ?? []);
  assert.deepEqual(reported, ["lengthy"]);
});
