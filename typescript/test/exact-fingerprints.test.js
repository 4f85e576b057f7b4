// A strict step compares all data in its arguments, and nothing else.

import assert from "node:assert/strict";
import { Socket } from "node:net";
import { describe, test } from "node:test";
import { workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { exactFingerprintOf } from "./node_modules/danube-tasks/dist/steps/exact.js";
import { connect, localBroker } from "./support.js";

// The Python package has the same values and fingerprint in its test.
const SHARED = [
  20,
  -0,
  19.99,
  { "\uffff": [1e21, 1e-5, 1.5e-7, null, true], "😀": new Set([2, 10]), é: Buffer.from("ab") },
];
const SHARED_FINGERPRINT = "620aa2e3ee844b82@9350872d:49e165d0bca10798bd7baacdc2cfc7";

class Money {
  constructor(amount) {
    this._amount = amount;
  }
}

class Gateway {
  requests = 0;
  send = () => this.requests++;
}

const exact = (...args) => exactFingerprintOf(args, "pay").fingerprint;
const note = () => null;

/** Runs a workflow that makes one step, waits, and makes another. Returns the reason if it is held. */
async function deploy(task, fn, options) {
  const fulfil = workflow("orders", async (ctx) => {
    await ctx.step("pay", fn, options);
    await ctx.wait("go");
    await ctx.step("ship", note);
  });
  try {
    await task.run(fulfil);
  } catch (error) {
    if (!(error instanceof Parked)) throw error;
    return error instanceof Held ? error.reason : "waiting";
  }
  return "done";
}

async function waitingAfter(fn, options) {
  const task = new TestContext();
  assert.equal(await deploy(task, fn, options), "waiting");
  task.sendSignal("go");
  return task;
}

describe("exact fingerprints", { concurrency: true }, () => {
  test("both packages agree", () => assert.equal(exact(...SHARED, new Money(100)), SHARED_FINGERPRINT));

  test("an opaque object is left out whole", () => {
    const cycle = new Money(null);
    cycle._amount = [cycle, new Gateway()];
    for (const value of [new Gateway(), new Money({ in: [new Gateway()] }), cycle, new Socket(), Promise.resolve()]) {
      assert.equal(exact(value, 12), exact(12));
      assert.equal(exact({ euros: 12, value }), exact({ euros: 12, value: null }));
    }
  });

  test("a value that contains itself is data", () => {
    const [a, b] = [12, 13].map((euros) => {
      const order = { euros, lines: [] };
      order.lines.push({ order });
      return exact(order);
    });
    assert.notEqual(a, b);
  });

  test("an instance with private fields counts by its public ones, and may be a lookalike", () => {
    class Account {
      #owner = "ann";
      currency = "EUR";
      owner() {
        return this.#owner;
      }
    }
    const account = new Account();
    assert.deepEqual(exactFingerprintOf([account], "pay"), {
      fingerprint: exact({ currency: "EUR" }),
      opaque: [account],
    });
  });

  for (const strict of [true, false]) {
    test(`changed data holds a step that ${strict ? "keeps" : "loses"} the option`, async () => {
      const task = await waitingAfter(note, { args: ["ann", new Money(100)], strict: true });
      assert.match(await deploy(task, note, { args: ["ann", new Money(900)], strict }), /with other arguments/);
      assert.equal(await deploy(task, note, { args: ["ann", new Money(100)], strict }), "done");
    });

    test(`a step may ${strict ? "lose" : "gain"} the option`, async () => {
      const args = [new Gateway(), Buffer.from("ab"), 1e21];
      const task = await waitingAfter(note, { args, strict });
      assert.equal(await deploy(task, note, { args, strict: !strict }), "done");
    });
  }

  test("the state of a client holds nothing", async () => {
    const gateway = new Gateway();
    const charge = (client) => client.send();
    const options = { args: [gateway, 12], strict: true };
    assert.equal(await deploy(await waitingAfter(charge, options), charge, options), "done");
    assert.equal(gateway.requests, 1);
  });
});

test("a step that changes its arguments, or repeats them, gets one warning", async (t) => {
  const broker = await localBroker();
  t.after(() => broker.close());
  const warnings = [];
  const client = connect(t, broker, { logger: { ...console, warn: (text) => warnings.push(text) } });
  const count = (counter) => counter._amount++;
  const fulfil = workflow("orders", async (ctx) => {
    for (const euros of [20, 30, 40]) {
      await ctx.step("data", note, { args: [new Money(euros)], strict: true });
      await ctx.step("count", count, { args: [new Money(euros)], strict: true });
      await ctx.step("tip", (amount) => amount + euros, { args: [1], strict: true });
    }
  });
  const working = await client.working(fulfil);
  await client.result(await client.submit(fulfil));
  await working.close();
  assert.equal(warnings.length, 2);
  assert.match(warnings[0], /"count" has changed its own arguments/);
  assert.match(warnings[1], /"tip" is repeated with equal arguments/);
});

test("strict calls that only their names identify get one warning", async (t) => {
  const broker = await localBroker();
  t.after(() => broker.close());
  const client = connect(t, broker);
  const fulfil = workflow("orders", async (ctx) => {
    for (const id of ["a", "b", "c"]) {
      await ctx.step(`bare ${id}`, takeNothing, { strict: true });
      await ctx.step(`equal ${id}`, takeNothing, { args: [12], strict: true });
      await ctx.step(`argument ${id}`, takeNothing, { args: [id], strict: true });
      await ctx.step(`closure ${id}`, () => takeNothing(id), { strict: true });
    }
  });
  const working = await client.working(fulfil);
  await client.result(await client.submit(fulfil));
  await working.close();
  const warnings = client.logged.filter((line) => line.includes("strict step"));
  const names = warnings.map((line) => /"(.*)" is repeated under another name/.exec(line)?.[1]);
  assert.deepEqual(names, ["bare a", "equal a"]);
});

/** Its position lies within an opaque field, where no change is seen. */
class Batch {
  #cursor = new (class {
    names = ["a", "b"];
    close = () => {};
  })();
  take() {
    return this.#cursor.names.shift();
  }
  peek() {
    return this.#cursor.names[0];
  }
}

const takeFrom = (batch) => batch.take();
const takeNothing = (id) => id;

test("a step that may take its item from shared state gets a warning", async (t) => {
  const broker = await localBroker();
  t.after(() => broker.close());
  const client = connect(t, broker);
  /** Returns the warnings of a task that is replayed between its calls. Each delivery makes them anew. */
  const warningsOf = async (queue, makeCalls) => {
    const fulfil = workflow(queue, async (ctx) => {
      for (const [fn, ...args] of makeCalls(new Batch())) {
        await ctx.step(queue, fn, { args, strict: true });
        await ctx.sleep("pause", 1);
      }
    });
    const working = await client.working(fulfil);
    await client.result(await client.submit(fulfil));
    await working.close();
    return client.logged.filter((line) => line.includes(`strict step "${queue}"`)).join();
  };
  const twice = (call, amounts) => amounts.map((amount) => [...call, amount]);
  const cases = Object.entries({
    closure: (batch) => [() => batch.take()],
    receiver: (batch) => [batch.take.bind(batch)],
    argument: (batch) => [takeFrom, batch],
  }).flatMap(([way, callOf]) => [
    [`${way}-equal`, (batch) => twice(callOf(batch), [12, 12]), /is repeated with equal arguments/],
    [`${way}-other`, (batch) => twice(callOf(batch), [12, 13]), /may share a closure or object with a replayed call/],
  ]);
  cases.push(
    ["ids", () => twice([takeNothing], [12, 13]), /^$/],
    ["methods", (batch) => [batch.take, batch.peek].map((method) => [method.bind(batch), 12]), /^$/],
  );
  await Promise.all(
    cases.map(async ([queue, calls, expected]) => assert.match(await warningsOf(queue, calls), expected)),
  );
});
