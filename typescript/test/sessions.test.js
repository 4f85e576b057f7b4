// Names, signals that start a task, and successors, on a broker.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { named, PermanentError, Queue, Refused, worker, workflow } from "danube-tasks";
import { CLI, connect, launch, range, sharedBroker, until, untilState } from "./support.js";

const broker = await sharedBroker();

test("a name is any text, and has one task until a restart", async (t) => {
  const client = connect(t, broker);
  const echo = worker("echoes", (ctx) => [ctx.taskName, ctx.data]);
  await client.working(echo);
  for (const taskName of ["a/b <x> %2F?#+ü@17", "x:signal", "events", "..", " padded "]) {
    const task = await client.submit(echo, 1, { taskName });
    assert.deepEqual(await client.result(echo.named(taskName)), [taskName, 1]);
    assert.equal(await client.submit(echo, 2, { taskName }), task);
    const restarted = await client.submit(echo, 3, { taskName, restart: true });
    assert.deepEqual(await client.result(`echoes@name:${taskName}`), [taskName, 3]);
    const listed = await client.tasks("echoes", { taskName });
    assert.deepEqual(
      listed.map((info) => [info.id, info.taskName]),
      [[restarted, taskName]],
    );
  }
  await assert.rejects(client.result(echo.named("unknown")), { kind: "not_found" });
});

test("a name works wherever an id does", async (t) => {
  const client = connect(t, broker);
  let isBroken = true;
  const orders = worker("orders", async (ctx) => {
    if (isBroken) throw new PermanentError("broken");
    if (!ctx.resumed) await ctx.park("approve?");
    await ctx.emit(await ctx.wait("paid"));
    await ctx.wait("shipped");
  });
  await client.working([orders, worker("shops", (ctx) => ctx.submit(orders, null, { taskName: "order-42" }))]);
  await client.result(await client.submit("shops"));
  const order = orders.named("order-42");
  await assert.rejects(client.result(order), /broken/);
  isBroken = false;
  const { newTask } = await client.retry(order);
  await untilState(client, order, "parked");
  await client.resume(order);
  await client.signal(order, "paid", 40);
  for await (const { data } of client.output(order)) if (data.includes(40)) break;
  assert.deepEqual(
    (await client.steps(order)).map(({ name }) => name),
    ["paid", "paid"],
  );
  assert.ok((await client.outputUrl(order)).includes(`${newTask}:output`));
  await client.cancel(order);
  await assert.rejects(client.result(order), { state: "cancelled" });
});

test("a reader that connects after each turn misses no reply", async (t) => {
  const client = connect(t, broker);
  const chat = workflow("replies", async (ctx) => {
    while (true) {
      const text = await ctx.wait("message");
      await ctx.step("answer", () => ctx.emit(text));
      if (await ctx.shouldContinue()) return ctx.continueWith(null);
    }
  });
  await client.working(chat);
  const session = chat.named("ann");
  const readUntil = async (reply, after) => {
    const chunks = [];
    for await (const event of client.output(session, { after, includePrevious: true })) {
      chunks.push(...event.data);
      if (event.data.includes(reply)) return { chunks, id: event.id };
    }
    assert.fail(`the output has ended without ${reply}`);
  };
  const tasks = new Set();
  let after;
  for (const text of range(25).map(String)) {
    tasks.add(await client.signal(session, "message", text, { start: null }));
    await untilState(client, session, "parked");
    await readUntil(text);
    const { chunks, id } = await readUntil(text, after);
    assert.deepEqual(chunks, [text]);
    after = id;
  }
  assert.ok(tasks.size > 2);
});

test("a retry can take its name back, and answers the waiting message", async (t) => {
  const client = connect(t, broker);
  let isBroken = true;
  const fragile = workflow("fragile", async (ctx) => {
    const texts = [await ctx.wait("message")];
    if (isBroken) throw new PermanentError("broken");
    return [...texts, await ctx.wait("message")];
  });
  const session = fragile.named("ann");
  const failed = await client.signal(session, "message", "hello", { start: null });
  await client.signal(session, "message", "waiting");
  await client.working(fragile);
  await untilState(client, failed, "dead_lettered");
  isBroken = false;
  await client.signal(session, "message", "anyone?", { start: null });
  await assert.rejects(client.retry(failed, { takeName: true }), /unfinished task .* cancel/);
  await client.cancel(session);
  await untilState(client, session, "cancelled");
  await assert.rejects(client.retry(failed), /--take-name/);
  await client.retry(failed, { takeName: true });
  for (const task of [session, failed]) assert.deepEqual(await client.result(task), ["hello", "waiting"]);
});

test("an answer that names its wait cannot answer the next", async (t) => {
  const client = connect(t, broker);
  const refunds = worker("two-refunds", (ctx) => {
    if (ctx.checkpoint === 9000) return ctx.answer;
    const amount = ctx.resumed ? 9000 : 20;
    return ctx.park(`Refund ${amount} EUR?`, { checkpoint: amount, yesOrNo: true });
  });
  const task = await client.submit(refunds);
  await assert.rejects(client.resume(task, true, { waitId: (await client.get(task)).waitId }), /not parked/);
  await client.working(refunds);
  const nextWait = () => until(async () => (await client.get(task)).waitId);
  const small = await nextWait();
  await client.resume(task, true, { waitId: small });
  const large = await nextWait();
  await assert.rejects(client.resume(task, true, { waitId: small }), Refused);
  await client.resume(task, false, { waitId: large });
  assert.equal(await client.result(task), false);
});

test("successors get the waiting signals, the key and the readers, also in a child process", async (t) => {
  const client = connect(t, broker);
  const session = named("chats", "ann");
  const send = (text) => client.signal(session, "message", text, { start: [], key: "acme", id: text });
  const first = await send("a");
  assert.equal(await send("b"), first);
  const url = await client.outputUrl(session);
  writeFileSync(
    "chat.js",
    `import { workflow } from "danube-tasks";
    export const chat = workflow("chats", async (ctx) => {
      const text = await ctx.wait("message");
      await ctx.step("answer", () => ctx.emit(text));
      return text === "bye" ? ctx.data : ctx.continueWith([...ctx.data, text]);
    });`,
  );
  launch(t, [CLI, "worker", "chat.js", "--processes", "1", "--url", broker.url]);
  const parts = {};
  for await (const { kind, part, data } of client.output(first)) {
    if (kind === "chunks") parts[part] = data;
    if (!data.includes("b")) continue;
    await send("a");
    await send("bye");
  }
  assert.deepEqual(parts, { answer: ["a"], "answer@1": ["b"], "answer@2": ["bye"] });
  assert.match(await (await fetch(url)).text(), /"a".*"b".*"bye".*event: end/s);
  assert.deepEqual(await client.result(first), ["a", "b"]);
  assert.equal((await client.get(first)).continuedAs, "/default/chats@1");
  const { firstTask, key } = await client.get(session);
  assert.deepEqual([firstTask, key], [first, "acme"]);
});

test("the deploy check replays a session without continuing it", async (t) => {
  const client = connect(t, broker);
  const rooms = workflow("rooms", (ctx) => ctx.wait("message"));
  const working = await client.working(rooms);
  const task = await client.submit(rooms, null, { taskName: "lobby" });
  await untilState(client, task, "parked");
  await working.close();
  await client.signal(task, "message");
  writeFileSync(
    "rooms.js",
    `import { workflow } from "danube-tasks";
    export const rooms = workflow("rooms", async (ctx) => {
      const other = await ctx.client.signal(rooms.named(ctx.taskName.repeat(2)), "message", 1, { start: null });
      await ctx.shouldContinue();
      await ctx.wait("message");
      return ctx.continueWith(other.length);
    });`,
  );
  const { code, output } = await launch(t, [CLI, "check", "rooms.js", "--url", broker.url]).ended;
  assert.equal(code, 0, output);
  assert.deepEqual(
    (await client.tasks("rooms")).map(({ id }) => id),
    [task],
  );
});

test("a signal whose wait has lost a race is reported as untaken", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("races");
  for (const name of ["stop", "message"]) await client.signal(task, name);
  await client.working(workflow("races", (ctx) => ctx.race([ctx.wait("message"), ctx.wait("stop")])));
  assert.deepEqual(await until(async () => (await client.get(task)).untakenSignals), { message: 1 });
  assert.ok(client.logged.includes(`task ${task} ends without having taken 1 signal(s): "message"`));
});

test("a named task that succeeds says where its signals go", async (t) => {
  const client = connect(t, broker);
  const once = workflow("singles", (ctx) => ctx.wait("message"));
  const task = await client.signal(once.named("ann"), "message", 1, { start: null });
  await client.signal(once.named("ann"), "message", 2, { start: null });
  await client.working(once);
  await client.result(task);
  assert.match(client.logged.join("\n"), /1 signal\(s\): "message"; those sent with `start` go to the next task/);
});

test("a loser that has consumed a signal warns, unless it waits for the next", async (t) => {
  const client = connect(t, broker);
  const racing = workflow("losers", (ctx) =>
    ctx.race([() => ctx.wait("message").then(() => ctx.wait(ctx.data)), ctx.wait("stop")]),
  );
  await client.working(racing);
  for (const [next, warnings] of [
    ["approval", 1],
    ["message", 0],
  ]) {
    const task = await client.signal(racing.named(next), "message", 1, { start: next });
    await untilState(client, task, "parked");
    await client.signal(task, "stop");
    await client.result(task);
    const warning = `task ${task} has consumed a signal "message" in a branch that lost a race`;
    assert.equal(client.logged.filter((line) => line.startsWith(warning)).length, warnings);
  }
});

test("a deferral that does not replace the inherited one warns", async (t) => {
  const client = connect(t, broker);
  const carts = workflow("carts", async (ctx) => {
    await ctx.defer("same", "cart-cleanups", "cart");
    await ctx.defer("changing", "cart-cleanups", ctx.data);
    if (ctx.data) return ctx.continueWith(0);
  });
  await client.working(carts);
  await client.result(await client.submit(carts, 1));
  assert.deepEqual(client.logged.join("\n").match(/defers \S+ with other data/g), [
    "defers `changing` with other data",
  ]);
});

test("a worker warns of unjoined children and of a late `continueWith`, and a request cannot continue", async (t) => {
  const client = connect(t, broker);
  let ended;
  const handler = async (ctx) => {
    ended = ctx;
    if (ctx.data === "last") return;
    if (ctx.data === "first") await ctx.spawn("child", "unserved");
    return ctx.continueWith("last");
  };
  await client.working(worker("parents", handler));
  await client.result(await client.submit("parents", "first"));
  void ended.continueWith("late");
  assert.match(client.logged.join("\n"), /without having joined 1 child.*\n.*after its handler's end/);
  await assert.rejects(client.request("parents"), /a request cannot continue/);
});

test("a start whose response is lost does not restart its own task", async (t) => {
  const other = connect(t, broker);
  await other.working(worker("repeats", () => null));
  let lost;
  const lossy = async (url, request) => {
    const response = await fetch(url, request);
    if (lost || !url.endsWith(":start")) return response;
    lost = (await response.json()).task;
    await other.result(lost);
    throw new Error("connection reset");
  };
  const client = connect(t, broker, { fetch: lossy });
  assert.equal(await client.submit("repeats", 1, { taskName: "once", restart: true }), lost);
});

test("concurrent submits start one task for each name", async (t) => {
  const client = connect(t, broker);
  const submit = (number) => client.submit("crowds", number, { taskName: `user-${number % 10}` });
  assert.equal(new Set(await Promise.all(range(100).map(submit))).size, 10);
});

test("a misused name is refused before any request", async (t) => {
  const client = connect(t, broker, { fetch: assert.fail });
  for (const text of ["", "a\n", "\ud800", "ü".repeat(129), 42, null]) {
    assert.throws(() => named("jobs", text), /the name of a task/);
    await assert.rejects(client.submit("jobs", 1, { taskName: text }), /the name of a task/);
    await assert.rejects(client.tasks("jobs", { taskName: text }), /the name of a task/);
  }
  const name = named("jobs", "ann");
  const typed = new Queue("jobs", { dataType: () => assert.fail("no") });
  for (const [call, error] of [
    [() => client.submit("jobs", 1, { restart: true }), /needs a `taskName`/],
    [() => client.submit("jobs", 1, { taskName: "ann", dedup: "ann" }), /not both/],
    [() => client.request("jobs", 1, { taskName: "ann" }), /only `submit`/],
    [() => client.schedule("jobs", "daily", 1, { every: "1d", taskName: "ann" }), /only `submit`/],
    [() => client.signal("jobs@1", "go", 1, { start: 1 }), /needs a name/],
    [() => client.signal(name, "go", 1, { start: undefined }), /pass null/],
    [() => client.signal(name, "go", 1, { key: "acme" }), /`key` is not an option/],
    [() => client.signal(typed.named("ann"), "go", 1, { start: 1 }), /does not take this data/],
  ]) {
    await assert.rejects(call, error);
  }
});
