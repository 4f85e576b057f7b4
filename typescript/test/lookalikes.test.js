// Strict calls of one name that differ only in a closure, a receiver or an opaque object.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { namesIn } from "./node_modules/danube-tasks/dist/steps/source-words.js";

const OTHER_CLOSURE = "would call the strict step `pay` with another closure or object than it has recorded";
const UNKNOWN_ORDER =
  "would rely on the order of the calls of the strict step `pay`, which differ only in a closure or object; " +
  "pass a named function, and add an id to its arguments";

const root = mkdtempSync(join(tmpdir(), "lookalikes-"));
after(() => rmSync(root, { recursive: true }));

/** Its calls differ only in the `this` of an arrow function, so only its code shows their order. */
const APPLICATION = {
  "package.json": '{ "type": "module" }',
  "orders.js": `
    import { items } from "./lib/items.js";
    function payerOf() {
      return () => void this.paid.push(this.item);
    }
    const hidden = (item, paid) => payerOf.call({ item, paid });
    export const declare = (workflow, paid) =>
      workflow("orders", async (ctx) => {
        for (const item of items()) await ctx.step("pay", hidden(item, paid), { strict: true });
        await ctx.wait("go");
        await ctx.wait("end");
      });`,
  "lib/items.js": `
    import { createRequire } from "node:module";
    import { arrange } from "shared";
    import "installed";
    import "modern";
    export const later = () => __require("bundled");
    const require = createRequire(import.meta.url);
    export const items = () => arrange(require("./items.json"));`,
  "lib/items.json": '["a", "b"]',
  "packages/shared/package.json": '{ "type": "module", "main": "index.js" }',
  "packages/shared/index.js": "export const arrange = (items) => items;",
  "packages/modern/package.json": '{ "type": "module", "exports": { ".": { "import": "./index.js" } } }',
  "packages/modern/index.js": "export const rate = 1;",
  "node_modules/installed/package.json": '{ "name": "installed", "version": "1.0.0", "dependencies": { "deep": "*" } }',
  "node_modules/installed/index.js": "",
  "node_modules/deep/package.json": '{ "name": "deep", "version": "1.0.0" }',
  "node_modules/bundled/package.json": '{ "name": "bundled", "version": "1.0.0" }',
  "define.js": "export const wrap = (workflow) => (queue, handler) => workflow(queue, handler);",
};

/** Writes the application to a new directory, with these replacements in its files. */
function install(edits = {}) {
  const directory = mkdtempSync(join(root, "app-"));
  for (const [name, text] of Object.entries(APPLICATION)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true });
    writeFileSync(join(directory, name), edits[name] ? text.replace(...edits[name]) : text);
  }
  for (const name of ["shared", "modern"])
    symlinkSync(join(directory, "packages", name), join(directory, "node_modules", name));
  return directory;
}

async function load(directory, paid) {
  const { declare } = await import(pathToFileURL(join(directory, "orders.js")));
  return declare(workflow, paid);
}

/** Returns the reason if the task is held. */
async function deliver(task, handler) {
  try {
    await task.run(handler);
  } catch (error) {
    if (!(error instanceof Parked)) throw error;
    if (error instanceof Held) return error.reason;
  }
  return undefined;
}

function newOrder(task = new TestContext()) {
  const paid = [];
  return { task, paid, deploy: async (edits) => deliver(task, await load(install(edits), paid)) };
}

async function waitingOrder() {
  const order = newOrder();
  assert.equal(await order.deploy(), undefined);
  order.task.sendSignal("go");
  return order;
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

class Account {
  constructor(name) {
    this.name = name;
    this.connect = () => {};
  }
}

class Gateway {
  token = "";
  charge() {
    return (this.token = String(Math.random()));
  }
}

function makeClient() {
  let requests = 0;
  const count = () => requests++;
  return { charge: (euros) => [count(), requests, euros] };
}

const sharedGateway = new Gateway();
const sharedClient = makeClient();
const greet = (person) => person.greet();
const REVERSED = { "lib/items.json": ['"a", "b"', '"b", "a"'] };

const CAPTURING = { "orders.js": ["hidden(item, paid), {", "() => void paid.push(item), {"] };

const SHIPPING_LOOP = `for (const item of items()) {
  const receipt = await ctx.step("pay", () => paid.push(item) && item, { strict: true });
  await ctx.wait("packed");
  await ctx.step("ship", () => void paid.push("ship " + item + " for " + receipt));
}`;

test("the source shows the variables that a function names", () => {
  for (const [source, names] of [
    ["() => log(`a ${text({ b })} c`) + d + `e ${f ? `g ${h}` : i}`", "log text b d f h i"],
    ['() => { a("b \\" c", \'d\'); // e\n return f.g({ h: i, ...j }) /* k */ }', "a return f i j"],
    ["() => a(/[\"'`]/, b, 'c') / d / e", "a b d e"],
    ["() => { if (a) /`/.test(b) }", "if a test b"],
  ])
    assert.equal(namesIn(source).join(" "), names, source);
});

// A hold first waits for late branches.
describe("lookalikes", { concurrency: true }, () => {
  for (const [place, callOf] of Object.entries({
    "an argument": (person) => [greet, [person, 12]],
    "a receiver": (person) => [person.greet.bind(person), [12]],
    "a captured variable": (person) => [() => person.greet(), []],
  })) {
    test(`unchanged calls that differ only in ${place} are not held by any replay`, async () => {
      const fulfil = workflow("orders", async (ctx) => {
        const values = [];
        for (const name of ["a", "b", "c"]) {
          const [fn, args] = callOf(new Person(name));
          values.push(await ctx.step("pay", fn, { args, strict: true }));
          await ctx.sleep("pause", "1h");
        }
        return values;
      });
      assert.deepEqual(await new TestContext().run(fulfil, { replay: true }), ["a", "b", "c"]);
    });
  }

  for (const [place, edits] of Object.entries({
    "the handler": { "orders.js": ["items())", "items().toReversed())"] },
    "a handler that loses the option": { "orders.js": ["strict: true", ""] },
    "an imported file without steps": { "lib/items.js": ['json"))', 'json")).toReversed()'] },
    "imported data": REVERSED,
    "a package of the workspace": { "packages/shared/index.js": ["=> items", "=> items.toReversed()"] },
    "one that only `import` finds": { "packages/modern/index.js": ["1", "2"] },
    "an installed package's version": { "node_modules/installed/package.json": ["1.0.0", "1.0.1"] },
    "one that a bundle requires": { "node_modules/bundled/package.json": ["1.0.0", "1.0.1"] },
    "its dependency's version": { "node_modules/deep/package.json": ["1.0.0", "1.0.1"] },
  })) {
    test(`an edit of ${place} holds them until a rollback, in any directory`, async () => {
      const { paid, deploy } = await waitingOrder();
      assert.equal(await deploy(edits), UNKNOWN_ORDER);
      assert.equal(await deploy(), undefined);
      assert.deepEqual(paid, ["a", "b"]);
    });
  }

  test("a call that was recorded alone is not repeated as the second", async () => {
    const { paid, deploy } = newOrder();
    await deploy({ "lib/items.json": [', "b"', ""], "orders.js": [/await ctx.wait.*/g, ""] });
    assert.equal(await deploy(REVERSED), UNKNOWN_ORDER);
    assert.deepEqual(paid, ["a"]);
  });

  test("the first call of a loop is held before a later step uses its value", async () => {
    const shipping = { "orders.js": [/for \(const.*/, SHIPPING_LOOP] };
    const { task, paid, deploy } = newOrder();
    await deploy(shipping);
    task.sendSignal("packed");
    assert.equal(await deploy({ ...shipping, ...REVERSED }), OTHER_CLOSURE);
    assert.equal(await deploy(shipping), undefined);
    assert.deepEqual(paid, ["a", "ship a for a", "b"]);
  });

  test("calls whose captured variables show their order need no digest of the code", async () => {
    const { task, paid, deploy } = newOrder();
    await deploy(CAPTURING);
    task.sendSignal("go");
    assert.equal(await deploy({ ...CAPTURING, ...REVERSED }), OTHER_CLOSURE);
    const minified = [
      'item of items()) await ctx.step("pay", hidden(item, paid)',
      'e of items()) await ctx.step("pay", () => void paid.push(e)',
    ];
    assert.equal(await deploy({ "orders.js": minified, ...REVERSED }), OTHER_CLOSURE);
    assert.equal(await deploy({ ...CAPTURING, "packages/modern/index.js": ["1", "2"] }), undefined);
    assert.deepEqual(paid, ["a", "b"]);
  });

  for (const [place, callOf] of Object.entries({
    "a string": (name, pay) => [() => pay(name)],
    "a number": (name, pay) => ((code) => [() => pay(String.fromCharCode(code))])(name.charCodeAt(0)),
    "a template": (name, pay) => [() => pay(`${name}`)],
    "a field": (name, pay) => ((item) => [() => pay({ ...item }.to)])({ to: name }),
    "a private field": (name, pay) => ((person) => [() => pay(person.greet())])(new Person(name)),
    "a bound argument": (name, pay) => [pay.bind(null, name)],
    "a captured function": (name, pay) => ((inner) => [() => inner()])(() => pay(name)),
    "an opaque argument": (name, pay) => [(account) => pay(account.name), { args: [new Account(name)] }],
  })) {
    test(`another order of ${place} is held although the code is the same`, async () => {
      for (const [recorded, edited] of [
        ["a", "ba"],
        ["ab", "ba"],
        ["ab", "aab"],
      ]) {
        const task = new TestContext();
        const paid = [];
        let names = recorded;
        const pay = (name) => void paid.push(name);
        const fulfil = workflow("orders", async (ctx) => {
          for (const name of names) {
            const [fn, options] = callOf(name, pay);
            await ctx.step("pay", fn, { ...options, strict: true });
            await ctx.wait("go");
          }
        });
        for (let more = 1; more < recorded.length; more++) task.sendSignal("go");
        await deliver(task, fulfil);
        task.sendSignal("go");
        names = edited;
        assert.equal(await deliver(task, fulfil), OTHER_CLOSURE);
        names = recorded;
        assert.equal(await deliver(task, fulfil), undefined);
        assert.deepEqual(paid, [...recorded]);
      }
    });
  }

  test("so is a first call whose function has arguments and was made outside the handler", async () => {
    const payerOf = (name) => (euros) => [name, euros];
    const version = (name) =>
      workflow("orders", async (ctx) => {
        await ctx.step("pay", payerOf(name), { args: [12], strict: true });
        await ctx.wait("go");
      });
    const task = new TestContext();
    await deliver(task, version("a"));
    task.sendSignal("go");
    assert.equal(await deliver(task, version("b")), OTHER_CLOSURE);
    assert.equal(await deliver(task, version("a")), undefined);
  });

  test("a single closure is held with another value, but not with another name for its variable", async () => {
    const task = new TestContext();
    const version = (cents) =>
      workflow("orders", async (ctx) => {
        const amount = cents;
        await ctx.step("pay", () => amount, { strict: true });
        await ctx.wait("go");
      });
    const renamed = (cents) =>
      workflow("orders", async (ctx) => {
        const total = cents;
        await ctx.step("pay", () => total, { strict: true });
        await ctx.wait("go");
      });
    await deliver(task, version(12));
    task.sendSignal("go");
    assert.equal(await deliver(task, version(1_200)), OTHER_CLOSURE);
    assert.equal(await deliver(task, renamed(1_200)), OTHER_CLOSURE);
    assert.equal(await deliver(task, renamed(12)), undefined);
  });

  test("the variables around a handler, and the state of a client, are not compared", async () => {
    let calls = 0;
    const state = { runs: 0 };
    const outcomes = ["ok", "ok", "ok"];
    const pay = () => [outcomes.pop(), calls++, state.runs++];
    const fulfil = workflow("orders", async (ctx) => {
      const gateway = sharedGateway;
      const startedAt = Math.random();
      const elapsed = () => startedAt;
      await ctx.step("pay", pay, { strict: true });
      await ctx.step("pay", pay, { strict: true });
      await ctx.step("tip", () => ({ startedAt: "startedAt", paid: [pay(), calls, gateway.charge()] }), {
        strict: true,
      });
      await ctx.step("fee", sharedClient.charge, { args: [1], strict: true });
      await ctx.step("elapsed", elapsed);
    });
    await new TestContext().run(fulfil, { replay: true });
    assert.equal(calls, 3);
  });

  test("nor are those around a wrapped handler, those of a helper, or a shadowed one", async () => {
    const traced = (handler) => (ctx) => handler(ctx);
    const make = (config) =>
      workflow(
        "orders",
        traced(async (ctx) => {
          const id = Math.random();
          const log = () => id;
          await ctx.step("pay", () => [config.token, ctx.data], { strict: true });
          await ctx.step("tip", () => [log(), ctx.data], { strict: true });
          await ctx.step("fee", () => [{ id: 1 }].map(({ id }) => id), { strict: true });
          await ctx.wait("go");
        }),
      );
    const task = new TestContext();
    await deliver(task, make({ token: "old" }));
    task.sendSignal("go");
    assert.equal(await deliver(task, make({ token: "new" })), undefined);
  });

  test("without an inspector, the code still shows the order", () => {
    const program = `
      import { workflow } from "danube-tasks";
      import { TestContext } from "danube-tasks/testing";
      const fulfil = workflow("orders", async (ctx) => {
        for (const name of ["a", "b"]) await ctx.step("pay", () => console.log(name), { strict: true });
      });
      await new TestContext().run(fulfil, { replay: true });`;
    const file = join(import.meta.dirname, "without-inspector.js");
    writeFileSync(file, program);
    const permission = process.allowedNodeEnvironmentFlags.has("--permission")
      ? "--permission"
      : "--experimental-permission";
    const printed = execFileSync(process.execPath, [permission, "--allow-fs-read=*", file], { encoding: "utf8" });
    assert.equal(printed, "a\nb\n");
  });

  test("a deploy holds no single closure, and no loop whose calls have ids", async () => {
    for (const change of [
      [/for \(const.*?\)\) /, "const item = 1; "],
      ["{ strict", "{ args: [item], strict"],
      ['"pay"', "`pay ${item}`"],
    ]) {
      const { task, deploy } = newOrder();
      await deploy({ "orders.js": change });
      task.sendSignal("go");
      assert.equal(await deploy({ "orders.js": change, "packages/modern/index.js": ["1", "2"] }), undefined);
    }
  });

  test("the digest covers the caller of a function that wraps `workflow`", async () => {
    const task = new TestContext();
    const deploy = async (directory) => {
      const { wrap } = await import(pathToFileURL(join(directory, "define.js")));
      const { declare } = await import(pathToFileURL(join(directory, "orders.js")));
      return deliver(task, declare(wrap(workflow), []));
    };
    await deploy(install());
    task.sendSignal("go");
    assert.equal(await deploy(install(REVERSED)), UNKNOWN_ORDER);
    assert.equal(await deploy(install()), undefined);
  });

  test("writing the same files again under a running process holds nothing", async () => {
    const { task, paid, deploy } = newOrder();
    const directory = install();
    const running = await load(directory, paid);
    await sleep(50);
    writeFileSync(join(directory, "orders.js"), APPLICATION["orders.js"]);
    await deliver(task, running);
    task.sendSignal("go");
    assert.equal(await deploy(), undefined);
  });

  test("an acceptance covers one version of the code", async () => {
    const { task, deploy } = await waitingOrder();
    const harmless = { "orders.js": ["export", "// A comment.\nexport"] };
    task.accept(await deploy(harmless));
    assert.equal(await deploy(harmless), undefined);
    task.sendSignal("end");
    assert.equal(await deploy(REVERSED), UNKNOWN_ORDER);
  });

  test("a running process does not vouch for files that have replaced its own", async () => {
    const task = new TestContext();
    const paid = [];
    const directory = install();
    const running = await load(directory, paid);
    await sleep(50);
    const replacement = install(REVERSED);
    cpSync(join(replacement, "lib/items.json"), join(directory, "lib/items.json"));
    assert.equal(await deliver(task, running), undefined);
    task.sendSignal("go");
    assert.equal(await deliver(task, await load(replacement, paid)), UNKNOWN_ORDER);
  });

  /** Returns an order whose log has only an entry of `pay` with this value. */
  function orderAfter(value) {
    const entry = {
      kind: "step",
      tag: "again",
      name: "pay",
      index: 0,
      position: 1,
      at: 0,
      attempt: value.start ? 1 : 0,
      is_failure: false,
      is_workflow: true,
      value: { text: JSON.stringify(value), content_type: "application/json" },
    };
    const log = join(install(), "log.json");
    writeFileSync(log, JSON.stringify({ entries: [entry], len: 1, now: 0 }));
    return newOrder(new TestContext(null, { log }));
  }

  test("starts by the Python package hold them in every delivery", async () => {
    const { paid, deploy } = orderAfter({ tag: "step", start: true, inputs: { "fn.item": "0123456789abcdef" } });
    assert.equal(await deploy(CAPTURING), UNKNOWN_ORDER);
    assert.equal(await deploy(CAPTURING), UNKNOWN_ORDER);
    assert.deepEqual(paid, ["a"]);
  });

  test("a used key holds only another order", async () => {
    const first = newOrder();
    await first.deploy(CAPTURING);
    const { captured } = first.task.steps.find(({ value }) => value?.start).value;
    const { paid, deploy } = orderAfter({ used_key: true, captured });
    assert.equal(await deploy({ ...CAPTURING, ...REVERSED }), OTHER_CLOSURE);
    assert.equal(await deploy(CAPTURING), undefined);
    assert.deepEqual(paid, ["a", "b"]);
  });
});
