// Every public name of the Python package has its counterpart here, apart from the `Sync` classes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { worker } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { CLI, launch, sharedBroker } from "./support.js";

const ts = createRequire(join(process.env.PACKAGE_SOURCE, "package.json"))("typescript");
const output = (program, ...args) => execFileSync(program, args, { encoding: "utf8" });
const python = (...args) => output(process.env.PYTHON ?? "python3", ...args);
const expected = JSON.parse(python("python_names.py"));
const broker = await sharedBroker();
const DIST = "node_modules/danube-tasks/dist";

/** Returns the exports of a declaration file, their members, and their parameters and options. */
function declaredNames(file) {
  const program = ts.createProgram([file], { module: ts.ModuleKind.NodeNext, types: [] });
  const checker = program.getTypeChecker();
  const membersOf = (type) => type.getNonNullableType().getProperties();
  const argumentsOf = (path, type) =>
    [...type.getCallSignatures(), ...type.getConstructSignatures()]
      .flatMap(({ parameters }) => parameters)
      .flatMap((each) => (/^(options|given)$/.test(each.name) ? membersOf(checker.getTypeOfSymbol(each)) : each))
      .map(({ name }) => `${path}(${name})`);
  return checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file))).flatMap((alias) => {
    const symbol = checker.getAliasedSymbol(alias);
    const members = membersOf(checker.getDeclaredTypeOfSymbol(symbol)).flatMap((member) => {
      const path = `${alias.name}.${member.name}`;
      return [path, ...argumentsOf(path, checker.getTypeOfSymbol(member))];
    });
    return [alias.name, ...argumentsOf(alias.name, checker.getTypeOfSymbol(symbol)), ...members];
  });
}

test("the classes, members and arguments of Python exist in camel case", () => {
  const missing = ["index", "testing"].flatMap((module) => {
    const declared = new Set(declaredNames(`${DIST}/${module}.d.ts`));
    // `arguments` is reserved in JavaScript, and a context's `signal` is its `AbortSignal`.
    // The options of the decorator `step` belong to the call.
    const translated = (name) =>
      name
        .replace(/_(.)/g, (_, next) => next.toUpperCase())
        .replace(/^step\b/, "Context.step")
        .replace("(arguments)", "(args)")
        .replace("TestContext.signal", "TestContext.sendSignal");
    return expected[module].filter((name) => !declared.has(translated(name)));
  });
  assert.ok(expected.index.includes("Client.submit(dedup_window)"));
  // Python refuses these options too, and here no handler runs in a thread.
  const refused = ["delay", "at", "schema", "schema_version"].map((option) => `Client.schedule(${option})`);
  refused.push("Context.defer(delay)", "Context.defer(expires)");
  const blocking = ["", "(worker)", "(replay)"].map((argument) => `TestContext.run_sync${argument}`);
  assert.deepEqual(missing, [...refused, "Worker.is_blocking", ...blocking]);
});

test("a worker shows its handler, its options and their defaults", () => {
  const { function: handler, concurrency, subscription, storeResult, retries } = worker("jobs", { retries: 2 }, String);
  assert.deepEqual([handler, concurrency, subscription, storeResult, retries], [String, 1, "workers", true, 2]);
});

test("a test context takes every option of a request", async () => {
  const ctx = new TestContext(null, { replies: { jobs: 1 } });
  assert.equal(await ctx.request("jobs", null, { timeout: 1, replyTopic: "replies", resultType: String }), "1");
});

test("the command has the flags of Python, except for that of the outbox relay", () => {
  const flagsOf = (help) => help.match(/(?<=\s)--?[a-z][a-z-]*/g);
  const own = ["-h", "--help", ...flagsOf(output(process.execPath, CLI, "worker", "--help"))];
  assert.deepEqual(
    flagsOf(python("-m", "danube_tasks", "worker", "--help")).filter((flag) => !own.includes(flag)),
    ["--outbox"],
  );
});

test("the package reads the variables of Python, except for the relay's, the gRPC address and an internal one", () => {
  const files = readdirSync(DIST, { recursive: true }).filter((name) => name.endsWith(".js"));
  const source = files.map((name) => readFileSync(join(DIST, name), "utf8")).join();
  assert.deepEqual(
    expected.variables.filter((name) => !source.includes(`env.${name}`)),
    ["DANUBE_OUTBOX_DATABASE", "DANUBE_SERVICE_ADDR", "DANUBE_TASKS_CHILD"],
  );
});

test("the command takes module names", async (t) => {
  const source = (topic) => `exports.act = require("danube-tasks").worker("${topic}", String);`;
  mkdirSync("node_modules/packaged");
  writeFileSync("node_modules/packaged/index.js", source("packaged"));
  writeFileSync("bare.cjs", source("bare"));
  const command = launch(t, [CLI, "worker", "bare:act", "packaged", "--url", broker.url]);
  for (const topic of ["bare", "packaged"]) await command.prints(`started on /default/${topic}`);
});
