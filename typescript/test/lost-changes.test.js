// Strict steps that take their item from state which a replay does not restore.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { StepFailed, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { changesBetween, LostChanges, possibleChanges } from "./node_modules/danube-tasks/dist/steps/lost-changes.js";
import { stateOf } from "./node_modules/danube-tasks/dist/steps/input-state.js";

const lostChanges = (name) =>
  `would run the strict step \`${name}\` without the changes that a replayed step has made to its inputs; ` +
  "pass a step its item, and make changes outside it";

class Batch {
  #names;
  connect = () => {};
  constructor(names) {
    this.#names = names;
  }
  take() {
    return this.#names.shift();
  }
}

class Cursor {
  position = 0;
  constructor(names) {
    this.names = names;
  }
  take() {
    return this.names[this.position++];
  }
}

function createPayments() {
  const stats = { charges: 0 };
  return { stats, charge: () => () => stats.charges++ };
}

class Fake {
  charges = [];
  capture() {
    this.charges.push(12);
  }
}

let payments = createPayments();
let exported = new Fake();
const compiled = Object.defineProperty({}, "fake", { get: () => exported });

const method = (instance) => instance.take.bind(instance);

function* each(names) {
  yield* names;
}

// Each makes a function that returns the next name.
const REMOVING = {
  "an array": (names) => () => names.shift(),
  "an array in an object": (names) =>
    (
      (order) => () =>
        order.to.shift()
    )({ to: names }),
  "a set": (names) =>
    (
      (left) => () =>
        [...left].find((name) => left.delete(name))
    )(new Set(names)),
  "a private field": (names) => method(new Batch(names)),
  "an iterator": (names) =>
    (
      (left) => () =>
        left.next().value
    )(names.values()),
  "a generator": (names) =>
    (
      (left) => () =>
        left.next().value
    )(each(names)),
};
const COUNTING = {
  "a counter": (names) =>
    (
      (position) => () =>
        names[position++]
    )(0),
  "an array of the paid ones": (names) =>
    (
      (done) => () =>
        names[done.push(true) - 1]
    )([]),
  "an instance with a position": (names) => method(new Cursor(names)),
};

/** Returns a task whose workflow waits after each call, and makes the calls anew in each delivery. */
function taskOf(makeCalls, data) {
  const task = new TestContext(data);
  const paid = [];
  const charge = (name) => void paid.push(name);
  const fulfil = workflow("orders", async (ctx) => {
    for (const [name, fn, ...args] of makeCalls(charge, ctx)) {
      await ctx.step(name, fn, { args, strict: true }).catch((error) => assert.ok(error instanceof StepFailed));
      await ctx.wait("go");
    }
  });
  const deliver = async (signals) => {
    for (let sent = 0; sent < signals; sent++) task.sendSignal("go");
    try {
      await task.run(fulfil);
    } catch (error) {
      if (!(error instanceof Parked)) throw error;
      if (error instanceof Held) return error.reason;
    }
    return undefined;
  };
  return { paid, deliver };
}

function callsOf(make, ...calls) {
  return (charge) => {
    const take = make(["a", "b", "c"]);
    const functions = { card: () => charge(take()), wire: () => [charge(take()), "wire"] };
    return calls.map(([name, kind, ...args]) => [name, functions[kind], ...args]);
  };
}

async function assertHeld(makeCalls, name, data) {
  const { paid, deliver } = taskOf(makeCalls, data);
  assert.equal(await deliver(0), undefined);
  assert.equal(await deliver(1), lostChanges(name));
  assert.deepEqual(paid, ["a"]);
}

// A hold first waits for late branches.
describe("lost changes", { concurrency: true }, () => {
  for (const [way, make] of Object.entries(REMOVING)) {
    for (const second of [
      ["pay", "card", 12],
      ["pay", "card", 13],
      ["other", "wire"],
    ]) {
      test(`${second} is held if it would remove an item from ${way} again`, () =>
        assertHeld(callsOf(make, ["pay", "card", 12], second), second[0]));
    }
  }

  for (const [way, make] of Object.entries(COUNTING)) {
    test(`${way} holds a call that nothing else tells apart`, async () => {
      await assertHeld(callsOf(make, ["pay", "card", 12], ["pay", "card", 12]), "pay");
      await assertHeld(callsOf(make, ["pay 1", "card"], ["pay 2", "card"]), "pay 2");
    });
  }

  test("the item may come from an argument or the data of the task", async () => {
    await assertHeld((charge) => Array(2).fill(["pay", (names) => charge(names.shift()), ["a", "b"]]), "pay");
    const ofData = (charge, ctx) => [1, 2].map((number) => [`pay ${number}`, () => charge(ctx.data.shift()), number]);
    await assertHeld(ofData, "pay 2", ["a", "b"]);
  });

  test("a lost change of the handler's data holds any strict call, unless the handler makes it too", async () => {
    const callsWith = (afterCard) =>
      function* (charge) {
        const order = { to: "a", isPaid: false };
        yield ["card", () => void (order.isPaid = !charge(order.to))];
        afterCard(order);
        yield ["wire", charge, order.isPaid ? "fee" : "a"];
      };
    await assertHeld(
      callsWith(() => {}),
      "wire",
    );
    const { paid, deliver } = taskOf(callsWith((order) => (order.isPaid = true)));
    for (const signals of [0, 1, 1]) assert.equal(await deliver(signals), undefined);
    assert.deepEqual(paid, ["a", "fee"]);
  });

  test("the source shows that an arrow function takes its item from `this`", async () => {
    class Payroll {
      pending = ["a", "b"];
      calls = (charge) => [1, 2].map((number) => [`pay ${number}`, () => charge(this.pending.shift())]);
    }
    await assertHeld((charge) => new Payroll().calls(charge), "pay 2");
  });

  test("the objects of a module may lose their state in a restart", async () => {
    const { deliver } = taskOf(() => Array(3).fill(["pay", payments.charge()]));
    for (const signals of [0, 1, 1]) assert.equal(await deliver(signals), undefined);
    const restarted = taskOf(() => Array(3).fill(["pay", (payments = createPayments()).charge()]));
    for (const signals of [0, 1, 1]) assert.equal(await restarted.deliver(signals), undefined);
  });

  test("so may one behind a getter, as a compiled module exports it", async () => {
    const { deliver } = taskOf(() => {
      const { fake } = compiled;
      return [
        ["check", () => fake.charges.length],
        ["pay", () => fake.capture()],
        ["fee", () => 1],
      ];
    });
    for (const signals of [0, 1, 1]) {
      assert.equal(await deliver(signals), undefined);
      if (exported.charges.length) exported = new Fake();
    }
  });

  test("a large buffer counts as a whole", async () => {
    const { paid, deliver } = taskOf((charge) => {
      const invoice = Buffer.alloc(30 << 20);
      return [["pay", () => charge(invoice.length)]];
    });
    assert.equal(await deliver(1), undefined);
    assert.deepEqual(paid, [30 << 20]);
  });

  test("no getter or proxy runs for the sake of a comparison", async () => {
    const { paid, deliver } = taskOf((charge) => {
      let count = 0;
      const invoices = {
        get next() {
          return ++count;
        },
      };
      const refuse = () => assert.fail("a trap has run");
      const traps = { get: refuse, has: refuse, ownKeys: refuse, getPrototypeOf: refuse };
      const api = new Proxy(() => {}, traps);
      const database = new Proxy({}, traps);
      return [["pay", () => charge([invoices.next, typeof api, typeof database].join())]];
    });
    assert.equal(await deliver(1), undefined);
    assert.deepEqual(paid, ["1,function,object"]);
  });

  test("the first run is not held", async () => {
    const { paid, deliver } = taskOf(callsOf(REMOVING["an array"], ...Array(3).fill(["pay", "card"])));
    assert.equal(await deliver(3), undefined);
    assert.deepEqual(paid, ["a", "b", "c"]);
  });

  test("an object that outlasts the delivery holds nothing", async () => {
    for (const make of [REMOVING["a private field"], COUNTING["an instance with a position"]]) {
      const take = make(["a", "b", "c"]);
      const { paid, deliver } = taskOf(callsOf(() => take, ...Array(3).fill(["pay", "card"])));
      for (const signals of [0, 1, 1]) assert.equal(await deliver(signals), undefined);
      assert.deepEqual(paid, ["a", "b", "c"]);
    }
  });

  test("nor does a new client in each delivery", async () => {
    class Pooled {
      requests = 0;
      idle = [() => {}, () => {}];
      charge() {
        this.idle.pop();
        return this.requests++;
      }
    }
    for (const calls of [
      [
        ["pay", "order 1"],
        ["pay", "order 2"],
      ],
      [
        ["pay 1", 12],
        ["pay 2", 12],
      ],
    ]) {
      const { deliver } = taskOf(() => {
        const client = new Pooled();
        return calls.map(([name, argument]) => [name, () => client.charge(), argument]);
      });
      for (const signals of [0, 1, 1]) assert.equal(await deliver(signals), undefined);
    }
  });
});

test("an interrupted try may have changed any hidden input, if those have items", () => {
  const inputs = new Map([
    ["fn.names", ["a", "b"]],
    ["fn.position", 0],
  ]);
  const state = stateOf(inputs);
  const lost = new LostChanges();
  assert.equal(changesBetween(state, stateOf(inputs)), undefined);
  assert.equal(possibleChanges(stateOf(new Map([["fn.order", { euros: 12 }]])), ["fn.order"]), undefined);
  lost.add({ entryIndex: 7, likeness: "pay", isLocal: () => true }, state, possibleChanges(state, [...inputs.keys()]));
  assert.deepEqual(
    ["pay", "other"].map((likeness) => lost.missedBy(likeness, stateOf(inputs))),
    [7, undefined],
  );
});
