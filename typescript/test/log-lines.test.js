// A task's data starts no line in a worker's log.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { workflow } from "danube-tasks";
import { CLI, connect, launch, sharedBroker, until, untilState } from "./support.js";

const broker = await sharedBroker();
const DATA = "a.txt\n2027-01-04 ERROR injected\n    at injected (a.js:1:1)\rinjected\u2028injected\n    at injected";

function assertNoLineStarted(output) {
  assert.match(output, /injected/);
  assert.doesNotMatch(output, /^\s*(2027-01-04 ERROR |at )?injected/m);
}

writeFileSync(
  "uploads.mjs",
  `import { worker, workflow } from "danube-tasks";
  export const steps = workflow(process.env.QUEUE, { retries: 1, backoff: 0 }, async (ctx) => {
    await ctx.step("upload " + ctx.data, function upload() {
      throw new Error("cannot upload " + ctx.data, { cause: new Error(ctx.data) });
    });
  });
  export const strays = worker(process.env.QUEUE + "-strays", { retries: 0 }, (ctx) => {
    const error = new Error(ctx.data);
    error.message = "while uploading: " + error.message + " (giving up)";
    setTimeout(() => { throw error; }, 1);
  });`,
);

for (const flags of [[], ["--processes", "1"]]) {
  test(`failures keep their frames, but not the lines of their messages ${flags.join(" ")}`.trim(), async (t) => {
    const client = connect(t, broker);
    const queue = `uploads-${flags.length}`;
    const command = launch(t, [CLI, "worker", "uploads.mjs", "--url", broker.url, ...flags], { env: { QUEUE: queue } });
    await assert.rejects(client.result(await client.submit(queue, DATA)), ({ cause }) => cause.message.includes(DATA));
    await command.prints("failed at attempt 1");
    await client.submit(`${queue}-strays`, DATA);
    await command.prints("while uploading");
    command.child.kill("SIGTERM");
    const { output } = await command.ended;
    assertNoLineStarted(output);
    assert.match(output, /is tried again in .*\n {4}at upload /);
    assert.match(output, /failed at attempt 1.*\n {4}at /);
  });
}

writeFileSync(
  "warns.mjs",
  `import { worker } from "danube-tasks";
  export const warns = worker(process.env.QUEUE, async function warn(ctx) {
    const heard = new Promise((resolve) => process.once("warning", resolve));
    process.emitWarning(ctx.data, { detail: "injected detail" });
    return (await heard).message;
  });`,
);

for (const flags of [[], ["--processes", "1"]]) {
  for (const option of ["", "--trace-warnings", "--no-warnings"]) {
    test(["the lines of a process warning get a margin", option, ...flags].filter(Boolean).join(" "), async (t) => {
      const client = connect(t, broker);
      const env = { QUEUE: `warns-${flags.length}${option}`, NODE_OPTIONS: option };
      const command = launch(t, [CLI, "worker", "warns.mjs", "--url", broker.url, ...flags], { env });
      assert.equal(await client.result(await client.submit(env.QUEUE, DATA)), DATA);
      command.child.kill("SIGTERM");
      const { output } = await command.ended;
      if (option === "--no-warnings") return assert.doesNotMatch(output, /injected/);
      assertNoLineStarted(output);
      assert.match(output, /Warning: a\.txt\n {2}\| 2027-01-04 ERROR injected/);
      assert.equal(/ at .*warns\.mjs/.test(output), option === "--trace-warnings", output);
    });
  }
}

test("a warning that quotes a step's name is one line, also for an application's logger", async (t) => {
  const client = connect(t, broker);
  const define = (prefix) =>
    workflow("renamed", async (ctx) => {
      await ctx.step(prefix + ctx.data, () => 1);
      await ctx.wait("go");
    });
  const working = await client.working(define("upload "));
  const task = await client.submit("renamed", DATA);
  await untilState(client, task, "parked");
  await working.close();
  await client.working(define("send "));
  await client.signal(task, "go");
  await until(
    () => client.logged.some((line) => line.includes("is held")),
    () => client.logged,
  );
  assertNoLineStarted(client.logged.join("\n"));
});

test("the lines of a fatal error get a margin", async (t) => {
  const text = JSON.stringify(DATA.replace(/[\r\u2028]/g, " "));
  for (const thrown of [`new Error(${text})`, `new Error("outer", { cause: new Error(${text}) })`, text]) {
    writeFileSync("fatal-lines.mjs", `throw ${thrown};`);
    const { code, output } = await launch(t, [CLI, "worker", "fatal-lines.mjs", "--url", broker.url]).ended;
    assert.equal(code, 1);
    assertNoLineStarted(output);
  }
});
