// Deploys that would repeat a payment or change its amount, and the strict steps that guard against them. The shared
// scenarios in `interop/workers` cover interruptions and warnings.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { worker, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { fingerprintOf } from "./node_modules/danube-tasks/dist/steps/fingerprint.js";

const runs = (call, recorded) => `would run \`${call}\`, but has not reached its recorded \`${recorded}\``;
const OTHER_ARGUMENTS = "would call the strict step `pay` with other arguments than it has recorded";
const OTHER_FUNCTION = "would replay `quote` with another function, and no longer asks for the patch `cents`";

const quote = (euros) => euros;
const quoteCents = (euros) => 100 * euros;
const note = () => null;
const other = (ctx) => ctx.step("other", note, { args: ["other"] });
const submit = (ctx) => ctx.submitWithAck("payments", 12);

class Order {
  task = new TestContext();
  paid = [];
  pay = (...args) => void this.paid.push(args.at(-1));
  strict =
    (...args) =>
    (ctx) =>
      ctx.step("pay", this.pay, { args, strict: true });
  plain =
    (...args) =>
    (ctx) =>
      ctx.step("pay", this.pay, { args });

  /** Runs a workflow that makes these calls, and waits for each text. Returns the reason if it is held. */
  async deploy(...calls) {
    const handler = async (ctx) => {
      for (const call of calls) await (typeof call === "string" ? ctx.wait(call) : call(ctx));
    };
    try {
      await this.task.run(workflow("orders", handler));
    } catch (error) {
      if (!(error instanceof Parked)) throw error;
      if (error instanceof Held) return error.reason;
    }
    return undefined;
  }

  async waitAfter(...calls) {
    assert.equal(await this.deploy(...calls, "go"), undefined);
    this.task.sendSignal("go");
  }

  async isHeldUntilAccepted(reason, ...calls) {
    assert.equal(await this.deploy(...calls), reason);
    this.task.accept(reason);
    assert.equal(await this.deploy(...calls), undefined);
  }

  /** Returns the code before a patch, with it, and after its removal. */
  versions() {
    const before = (ctx) => ctx.step("quote", quote, { args: [12] });
    const after = async (ctx) => (await ctx.step("quote", quoteCents, { args: [12] })) / 100;
    const patched = async (ctx) => ((await ctx.patched("cents")) ? after(ctx) : before(ctx));
    return [before, patched, after].map((price) => async (ctx) => {
      const euros = await price(ctx);
      await ctx.wait("go");
      await this.plain(euros)(ctx);
    });
  }
}

// A hold first waits for late branches.
describe("strict steps", { concurrency: true }, () => {
  test("only a strict step records its start, and a replay test interrupts nothing", async () => {
    const task = new TestContext();
    const fulfil = workflow("orders", async (ctx) => {
      await ctx.step("quote", quote, { args: [12], strict: true, retries: 0 });
      await other(ctx);
    });
    await task.run(fulfil, { replay: true });
    const { code, captured } = task.steps[0].value;
    assert.deepEqual(
      task.steps.map(({ value }) => value),
      [{ tag: "step", start: true, code, captured, listed_by: "typescript" }, 12, null],
    );
  });

  for (const args of [[13], [], [12, "EUR"]]) {
    test(`the arguments [${args}] hold until they are accepted, also without the option`, async () => {
      const order = new Order();
      await order.waitAfter(order.strict(12));
      await order.isHeldUntilAccepted(OTHER_ARGUMENTS, order.plain(...args), "go", other);
      assert.deepEqual(order.paid, [12]);
    });
  }

  test("a step that becomes strict may lose an argument, but gets no other value", async () => {
    const order = new Order();
    await order.waitAfter(order.plain("noon", 12));
    assert.equal(await order.deploy(order.strict(13), "go"), OTHER_ARGUMENTS);
    assert.equal(await order.deploy(order.strict(12), "go"), undefined);
  });

  for (const [name, effect] of Object.entries({
    other,
    child: (ctx) => ctx.spawn("child", "parts"),
    later: (ctx) => ctx.defer("later", "parts"),
    submit_with_ack: submit,
    continue_with: (ctx) => ctx.continueWith(null),
  })) {
    test(`a skipped step holds ${name} until it is accepted`, async () => {
      const order = new Order();
      await order.waitAfter(order.strict(12));
      await order.isHeldUntilAccepted(runs(name, "pay"), "go", effect);
    });
  }

  test("a moved step and a renamed function hold nothing", async () => {
    const order = new Order();
    await order.waitAfter(order.strict(12));
    const moved = (ctx) => ctx.step("pay", note, { args: [12], strict: true });
    assert.equal(await order.deploy("go", moved, other), undefined);
  });

  test("a successor needs no second acceptance", async () => {
    const order = new Order();
    await order.deploy(order.strict(12));
    const reason = "would return, but has not reached its recorded `pay`";
    await order.isHeldUntilAccepted(reason, (ctx) => ctx.continueWith(null));
  });

  test("it does not run again after another function has taken its result", async () => {
    const order = new Order();
    await order.waitAfter(order.strict(12));
    const added = (ctx) => ctx.step("pay", note, { args: [12] });
    assert.match(await order.deploy(added, "go", order.strict(12, "EUR")), /strict step `pay` with another function/);
    assert.deepEqual(order.paid, [12]);
  });

  test("it needs a workflow, and a boolean", async () => {
    const order = new Order();
    await assert.rejects(order.task.run(worker("orders", order.strict(12))), /needs a workflow/);
    await assert.rejects(
      order.deploy((ctx) => ctx.step("pay", order.pay, { strict: "no" })),
      TypeError,
    );
    assert.deepEqual(order.paid, []);
  });
});

describe("a changed strict step", { concurrency: true }, () => {
  const TAKEN_OVER = "would call the strict step `pay` with another function than it has recorded";
  const MOVED = `${TAKEN_OVER}, and run the recorded one as \`capture\``;
  const UNDER_OLD_KEY = "; accepting runs it under its old key";
  const START = { tag: "step", start: true };
  const MARKER = { tag: "step" };
  const USED_KEY = { used_key: true };
  const calling =
    (fn, name = "pay") =>
    (ctx) =>
      ctx.step(name, fn, { args: [12], strict: true });

  /** Returns an order whose log has these entries of a payment of 12. A retry writes them with the attempt 0. */
  function orderWith(values, fieldsOf = () => ({ attempt: 0 })) {
    const order = new Order();
    const entries = values.map((value, index) => ({
      kind: "step",
      tag: "again",
      name: "pay",
      index,
      position: index + 1,
      at: 0,
      is_failure: false,
      is_workflow: true,
      fingerprint: fingerprintOf([12], "pay"),
      value: { text: JSON.stringify(value), content_type: "application/json" },
      ...fieldsOf(index),
    }));
    const directory = mkdtempSync(join(tmpdir(), "payments-"));
    try {
      const log = join(directory, "log.json");
      writeFileSync(log, JSON.stringify({ entries, len: entries.length, now: 0 }));
      order.task = new TestContext(null, { log });
    } finally {
      rmSync(directory, { recursive: true });
    }
    return order;
  }

  const interruptedOrder = () => orderWith([START], () => ({ attempt: 1 }));

  test("a displaced function does not run under another name", async () => {
    const order = new Order();
    await order.waitAfter(order.strict(12));
    const edited = [calling(note), "go", calling(order.pay, "capture")];
    assert.equal(await order.deploy(...edited), MOVED);
    assert.deepEqual(order.paid, [12]);
    await order.isHeldUntilAccepted(MOVED, ...edited);
    assert.deepEqual(order.paid, [12, 12]);
  });

  test("nor in a branch that began first", async () => {
    const order = new Order();
    await order.deploy(order.strict(12));
    const both = (ctx) => Promise.all([calling(order.pay, "capture")(ctx), calling(note)(ctx)]);
    assert.equal(await order.deploy(both), MOVED);
    assert.deepEqual(order.paid, [12]);
  });

  test("an interrupted step does not run another named function", async () => {
    const order = interruptedOrder();
    const edited = [calling(note), calling(order.pay, "capture")];
    assert.equal(await order.deploy(...edited), TAKEN_OVER + UNDER_OLD_KEY);
    order.task.accept(TAKEN_OVER + UNDER_OLD_KEY);
    assert.equal(await order.deploy(...edited), MOVED);
    assert.equal(await order.deploy(...edited), MOVED);
    assert.deepEqual(order.paid, []);
  });

  test("it may run an edited anonymous function", async () => {
    const order = interruptedOrder();
    assert.equal(await order.deploy(calling((euros) => order.pay(euros))), undefined);
    assert.deepEqual(order.paid, [12]);
  });

  test("finished steps may exchange the names of their functions", async () => {
    const order = new Order();
    await order.waitAfter(calling(note), calling(quote, "tip"));
    assert.equal(await order.deploy(calling(quote), calling(note, "tip"), "go", calling(order.pay, "fee")), undefined);
  });

  test("an acceptance covers only the accepted arguments", async () => {
    const order = new Order();
    await order.waitAfter(order.strict(12), order.strict(20));
    const accepted = [order.strict(13), order.strict(21), "go", other, "end"];
    await order.isHeldUntilAccepted(OTHER_ARGUMENTS, ...accepted);
    assert.equal(await order.deploy(...accepted), undefined);
    assert.equal(order.task.steps.filter(({ name }) => name === "accepted changes").length, 1);
    order.task.sendSignal("end");
    await order.isHeldUntilAccepted(OTHER_ARGUMENTS, order.strict(21), order.strict(13), "go", other, "end");
  });

  test("an acceptance covers only the accepted text", async () => {
    const reason = "would ask `refund` with another text than it has recorded";
    const asking = (text) => (ctx) => ctx.ask("refund", text);
    const order = new Order();
    order.task.answerQuestion("refund", true);
    await order.waitAfter(asking("Refnud 900?"));
    await order.isHeldUntilAccepted(reason, asking("Refund 900?"), "go", "end");
    order.task.sendSignal("end");
    assert.equal(await order.deploy(asking("Refund 90000?"), "go", "end", order.strict(90000)), reason);
    assert.equal(await order.deploy(asking("Refund 900?"), "go", "end", order.strict(900)), undefined);
    assert.deepEqual(order.paid, [900]);
  });

  test("an acceptance covers only the accepted function", async () => {
    const order = new Order();
    await order.waitAfter((ctx) => ctx.patched("cents"), calling(quoteCents, "quote"));
    await order.isHeldUntilAccepted(OTHER_FUNCTION, calling(quote, "quote"), "go", other, "end");
    order.task.sendSignal("end");
    assert.equal(await order.deploy(calling(note, "quote"), "go", other, "end"), OTHER_FUNCTION);
  });

  for (const kept of [[START], [START, MARKER], [USED_KEY]]) {
    test(`a retry that keeps ${JSON.stringify(kept)} runs no other arguments under the used key`, async () => {
      const order = orderWith(kept);
      assert.equal(await order.deploy(order.plain(14)), OTHER_ARGUMENTS + UNDER_OLD_KEY);
      await order.isHeldUntilAccepted(OTHER_ARGUMENTS + UNDER_OLD_KEY, order.strict(13), "go");
      assert.equal(await order.deploy(order.strict(13), "go"), undefined);
      assert.deepEqual(order.paid, [13]);
    });
  }

  for (const fn of [note, (euros) => note(euros)]) {
    test(`a retry does not run ${fn.name || "an anonymous function"} under the used key of another function`, async () => {
      const order = orderWith([USED_KEY]);
      const edited = [calling(fn), calling(order.pay, "capture")];
      assert.equal(await order.deploy(...edited), TAKEN_OVER + UNDER_OLD_KEY);
      order.task.accept(TAKEN_OVER + UNDER_OLD_KEY);
      assert.equal(await order.deploy(...edited), MOVED);
      assert.equal(await order.deploy(...edited), MOVED);
      assert.deepEqual(order.paid, []);
    });
  }

  test("a step with a new key may have other arguments", async () => {
    const order = orderWith([MARKER]);
    assert.equal(await order.deploy(order.strict(13)), undefined);
    assert.deepEqual(order.paid, [13]);
  });

  test("a used key affects no other call", async () => {
    const order = orderWith([USED_KEY]);
    assert.equal(await order.deploy(), undefined);
    assert.equal(await order.deploy(other, order.strict(12), calling(order.pay, "charge")), undefined);
    assert.deepEqual(order.paid, [12, 12]);
  });

  test("a retry does not run a renamed step under another key", async () => {
    const order = orderWith([USED_KEY]);
    const reason = "would run the strict step `pay` as `charge`, which has another key";
    assert.equal(await order.deploy(calling(order.pay, "charge")), reason);
    assert.deepEqual(order.paid, []);
    order.task.accept(reason);
    assert.equal(await order.deploy(calling(order.pay, "charge")), undefined);
    assert.deepEqual(order.paid, [12]);
  });

  test("the reason says which argument differs", async () => {
    const order = new Order();
    await order.waitAfter(order.strict("ann", 12));
    const reason = `${OTHER_ARGUMENTS} (number 2 of those that are compared)`;
    assert.equal(await order.deploy(order.strict("ann", 13), "go"), reason);
  });

  test("a step that an older worker has finished is compared with its start", async () => {
    const start = { attempt: 1, fingerprint: fingerprintOf([], "note") };
    const result = { attempt: 2, tag: "step", fingerprint: fingerprintOf(["the context"], "note") };
    const order = orderWith([START, null], (index) => (index ? result : start));
    const payWith = (args) => (ctx) => ctx.step("pay", note, { args, strict: true });
    assert.equal(await order.deploy(payWith([13]), "go"), OTHER_ARGUMENTS);
    assert.equal(await order.deploy(payWith([]), "go"), undefined);
  });
});

describe("a patch that is no longer asked for", { concurrency: true }, () => {
  test("a rollback does not reinterpret a value", async () => {
    const order = new Order();
    const [before, patched, after] = order.versions();
    await order.deploy(patched);
    order.task.sendSignal("go");
    assert.equal(await order.deploy(before), OTHER_FUNCTION);
    assert.equal(await order.deploy(after), undefined);
    assert.deepEqual(order.paid, [12]);
  });

  test("nor does an early removal, while another step may change its function", async () => {
    const order = new Order();
    const [before, patched, after] = order.versions();
    await order.deploy(other, before);
    await order.deploy(other, patched);
    order.task.sendSignal("go");
    assert.equal(await order.deploy(other, after), OTHER_FUNCTION);
    assert.equal(await order.deploy((ctx) => ctx.step("other", quote, { args: ["other"] }), before), undefined);
    assert.deepEqual(order.paid, [12]);
  });

  for (const strict of [true, false]) {
    test(`a later step with another function is ${strict ? "held if it is strict" : "otherwise not held"}`, async () => {
      const order = new Order();
      const quoting = (fn) => (ctx) => ctx.step("quote", fn, { args: [12], strict });
      await order.waitAfter((ctx) => ctx.patched("cents"), other, quoting(quoteCents));
      assert.equal(await order.deploy(other, quoting(quote), "go"), strict ? OTHER_FUNCTION : undefined);
    });
  }

  test("a step that a false answer has kept cannot be skipped", async () => {
    const order = new Order();
    const patched = async (ctx) => (await ctx.patched("later")) || order.plain(12)(ctx);
    await order.deploy(order.plain(12), "go");
    await order.waitAfter(patched);
    assert.equal(await order.deploy("go", other), runs("other", "pay"));
    assert.equal(await order.deploy("go", submit), runs("submit_with_ack", "pay"));
    assert.equal(await order.deploy(patched, "go", other), undefined);
  });
});

describe("calls with one name", { concurrency: true }, () => {
  class Services {
    constructor(ctx, person) {
      this.ctx = ctx;
      this.person = person;
    }
  }

  for (const [place, argsOf] of Object.entries({
    "an argument": (ctx, person) => [ctx, person],
    "an object": (ctx, person) => [{ ctx, person }],
    "an instance": (ctx, person) => [new Services(ctx, person)],
  })) {
    test(`the context in ${place} hides no change of order`, async () => {
      const order = new Order();
      const paying = (person) => (ctx) => order.plain(...argsOf(ctx, person))(ctx);
      await assert.rejects(order.deploy(paying("a"), () => Promise.reject(new Error("the attempt ends"))));
      assert.match(await order.deploy(paying("b"), paying("a")), /^would confuse the calls of `pay`/);
      assert.equal(order.paid.length, 1);
    });
  }

  class Person {
    #name;
    constructor(name) {
      this.#name = name;
    }
    greet() {
      return this.#name;
    }
  }

  test("strict calls may share a client, or differ in data or name", async () => {
    const client = new Person("shared");
    const fulfil = workflow("orders", async (ctx) => {
      for (const name of ["a", "b"]) {
        await ctx.step("equal", note, { args: [ctx, client, { at: [new Date(0)] }], strict: true });
        await ctx.step("data", client.greet.bind(client), { args: [new Person(name), name], strict: true });
        await ctx.step(`name ${name}`, () => name, { strict: true });
      }
      return "paid";
    });
    assert.equal(await new TestContext().run(fulfil, { replay: true }), "paid");
  });

  test("recorded calls that become strict are not refused", async () => {
    const order = new Order();
    const people = [new Person("a"), new Person("b")];
    await order.waitAfter(...people.map((person) => order.plain(person, 12)));
    assert.equal(await order.deploy(...people.map((person) => order.strict(person, 12)), "go"), undefined);
  });

  for (const args of [[], [12]]) {
    test(`exchanged functions with the arguments [${args}] are confused`, async () => {
      const order = new Order();
      const noting = (ctx) => ctx.step("pay", note, { args });
      await order.deploy(order.plain(...args));
      assert.match(await order.deploy(noting, order.plain(...args)), /whose functions were recorded in another order/);
      assert.equal(await order.deploy(noting, noting), undefined);
      assert.equal(order.paid.length, 1);
    });
  }
});

describe("a step that becomes a task", { concurrency: true }, () => {
  const calls = {
    step: (ctx) => ctx.step("pay", note),
    spawn: (ctx) => ctx.spawn("pay", "payments", 12),
    defer: (ctx) => ctx.defer("pay", "payments", 12),
  };
  for (const [old, changed] of [
    ["step", "spawn"],
    ["step", "defer"],
    ["spawn", "step"],
  ]) {
    test(`a skipped ${old} holds a ${changed} of its name`, async () => {
      const order = new Order();
      await order.waitAfter(calls[old]);
      const reason = `would run \`pay\`, but has not reached its recorded ${old} \`pay\``;
      await order.isHeldUntilAccepted(reason, "go", calls[changed]);
    });
  }

  test("a submit in its place is held, but not one before it", async () => {
    const order = new Order();
    await order.waitAfter(other, submit, order.plain(12));
    assert.equal(await order.deploy(other, submit, "go"), runs("submit_with_ack", "pay"));
    assert.equal(await order.deploy(other, submit, order.plain(12), "go"), undefined);
  });
});
