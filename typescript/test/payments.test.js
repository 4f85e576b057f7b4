// Deploys that would repeat a payment or change its amount, and the strict steps that guard against them. The shared
// scenarios in `interop/workers` cover interruptions and warnings.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { worker, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";

const runs = (call, recorded) => `would run \`${call}\`, but has not reached its recorded \`${recorded}\``;
const OTHER_ARGUMENTS = "would call the strict step `pay` with other arguments than it has recorded";
const LOOKALIKE = /^would repeat the strict step `pay` with equal arguments .* add an id to its arguments$/;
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
    assert.deepEqual(
      task.steps.map(({ value }) => value),
      [{ tag: "step", start: true }, 12, null],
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

  for (const [place, callOf] of Object.entries({
    "an argument": (person) => [note, [person, 12]],
    "a nested argument": (person) => [note, [{ to: [person], euros: 12 }]],
    "a receiver": (person) => [person.greet.bind(person), [12]],
    "a captured variable": (person) => [() => person.greet(), []],
  })) {
    test(`strict calls that differ only in ${place} are held`, async () => {
      const order = new Order();
      const paying = (name) => (ctx) => {
        const [fn, args] = callOf(new Person(name));
        return ctx.step("pay", fn, { args, strict: true });
      };
      await order.deploy(paying("a"));
      assert.match(await order.deploy(paying("b"), paying("a")), LOOKALIKE);
      assert.ok(!order.task.steps.some(({ name }) => name === "pay#2"));
    });
  }

  const closures = (order, amounts) =>
    amounts.map((amount) => (ctx) => ctx.step("pay", (euros) => order.pay(euros), { args: [amount], strict: true }));

  for (const ids of [
    [[], [], []],
    [["a"], ["b"], ["c"]],
  ]) {
    test(`a named function continues a lookalike ${ids[0].length ? "with" : "without"} an id`, async () => {
      const order = new Order();
      assert.match(await order.deploy(...closures(order, [20, 30, 20])), LOOKALIKE);
      assert.equal(await order.deploy(order.strict("a", 21), order.strict("b", 30), other), OTHER_ARGUMENTS);
      const fixed = [20, 30, 20].map((euros, at) => order.strict(...ids[at], euros));
      await order.waitAfter(...fixed);
      const extended = order.strict("more", ...ids[2], 20);
      assert.equal(await order.deploy(fixed[0], fixed[1], extended, "go"), OTHER_ARGUMENTS);
      assert.equal(await order.deploy(...fixed, "go"), undefined);
      assert.deepEqual(order.paid, [20, 30, 20]);
    });
  }

  test("an acceptance runs one lookalike", async () => {
    const order = new Order();
    const calls = closures(order, [20, 20, 20]);
    for (const paid of [[20], [20, 20]]) {
      const reason = await order.deploy(...calls);
      const entries = order.task.steps.length;
      assert.deepEqual([await order.deploy(...calls), order.task.steps.length, order.paid], [reason, entries, paid]);
      order.task.accept(reason);
    }
    assert.equal(await order.deploy(...calls), undefined);
    assert.deepEqual(order.paid, [20, 20, 20]);
  });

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
