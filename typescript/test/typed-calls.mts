// Right and wrong calls, for the compiler. It reports a `@ts-expect-error` that is not needed.

import type { Child, ChildFailed, Signal } from "danube-tasks";
import { Client, type Context, Queue, Retry, run, type TaskId, type Worker, worker, workflow } from "danube-tasks";
import * as outbox from "danube-tasks/outbox";
import { TestContext } from "danube-tasks/testing";

interface Email {
  to: string;
  kind?: "news" | "bill";
}
interface Receipt {
  host: string;
}
type Same<A, B> = (<X>() => X extends A ? 1 : 2) extends <X>() => X extends B ? 1 : 2 ? true : false;
declare function is<Expected>(): <Actual>(
  value: Actual,
  ...proof: Same<Actual, Expected> extends true ? [] : [never]
) => void;
declare const client: Client;

const emails = new Queue<Email, Receipt>("emails");
const send = worker("emails", { retries: 3 }, async (ctx: Context<Email>): Promise<Receipt> => {
  if (!ctx.isLastAttempt) throw new Retry({ delay: new Headers().get("retry-after") });
  is<number>()(await ctx.request(tick));
  is<TaskId<Receipt>>()(await ctx.submit(emails, ctx.data));
  // @ts-expect-error
  await ctx.submit(emails, 1);
  return { host: ctx.data.to };
});
const tick = worker("ticks", () => 1);
const parsed = worker("numbers", { dataType: Number }, (ctx) => ctx.data.toFixed());
const implemented = worker(emails, { concurrency: 2 }, async (ctx) => ({ host: ctx.data.to }));
worker(emails, (ctx: Context<Email>) => ({ host: ctx.data.to }));
// @ts-expect-error
worker(emails, (ctx: Context<{ other: 1 }>) => ({ host: ctx.id }));
// @ts-expect-error
worker(emails, () => ({}));

const task = await client.submit(send, { to: "a", kind: "news" }, { priority: "high" });
const receipt = await client.result(task, { timeout: 1 });
is<Receipt>()(receipt);
is<Receipt>()(await client.request(implemented, { to: "a" }));
is<string>()(await client.request(parsed, 1));
await client.submit(tick);
await client.submit(new Queue<null>("nothing"));
await client.schedule(emails, "daily", { to: "a" }, { every: "1d" });
await client.unschedule(emails, "daily");
await client.cancel(task);
await client.submit(emails, { to: "a" }, { schemaVersion: ">=2" });
await client.publish("orders", 1, { schemaVersion: 1 });
// @ts-expect-error
await client.submit(emails, { to: "a" }, { schemaVersion: "latest" });
worker(emails, { readerVersion: "latest" }, (ctx) => ({ host: ctx.data.to }));
// @ts-expect-error
await client.subscribe("orders", "billing", { readerVersion: ">=2" });

// @ts-expect-error
await client.submit(send, { host: "a" });
// @ts-expect-error
await client.submit(send, {});
// @ts-expect-error
await client.submit(send);
// @ts-expect-error
await client.submit(send, null);
// @ts-expect-error
await client.submit(emails, { to: "a", kind: "other" });
// @ts-expect-error
await client.request(parsed, "1");
// @ts-expect-error
await client.schedule(send, "daily", {}, { every: "1d" });
// @ts-expect-error
await new TestContext().submit(send, 1);

const agent = worker("agents", async (ctx: Context<Email>) => {
  is<string>()(await ctx.step("sync", () => ctx.data.to));
  is<number[]>()(await ctx.step("async", async () => [1]));
  const date = await ctx.step("date", () => "", { resultType: (text) => new Date(String(text)) });
  is<Date>()(date);
  const approved = await ctx.wait<boolean>("approval", { timeout: "3d", default: false });
  is<boolean>()(approved);
  const count = await ctx.wait("count", { valueType: Number, timeout: 1, default: null });
  is<number | null>()(count);
  const vote = await ctx.waitAny(["yes", "no"], { valueType: String });
  is<Signal<string, "yes" | "no">>()(vote);
  const child = await ctx.spawn("one", emails, ctx.data);
  is<Child<Receipt>>()(child);
  const sent = await ctx.join(child);
  is<Receipt>()(sent);
  const many = await ctx.join(await ctx.spawnMany("many", send, [ctx.data]));
  is<Receipt[]>()(many);
  const mixed = await ctx.join([child, await ctx.spawn("tick", tick)], { returnErrors: true });
  is<[Receipt | ChildFailed, number | ChildFailed]>()(mixed);
  const texts = await ctx.join(await ctx.spawnMany("named", "jobs", [1]), { resultType: String });
  is<string[]>()(texts);
  // @ts-expect-error
  await ctx.spawn("wrong", emails, 1);
  // @ts-expect-error
  await ctx.spawnMany("wrong", send, [1]);
  // @ts-expect-error
  await ctx.submitWithAck(emails, 1);
  // @ts-expect-error
  await ctx.join(ctx.spawn("unawaited", tick));
  return sent;
});
const tested = await new TestContext({ to: "a" }, { workers: [send, tick] }).run(agent, { replay: true });
is<Receipt>()(tested);
for await (const { data } of client.output<string>(task, { signal: AbortSignal.timeout(1) })) is<string[]>()(data);

declare function deliver(email: Email, copies: number): Promise<Receipt>;
// @ts-expect-error Only a workflow can hold its task.
worker("orders", { onError: "hold" }, () => 1);
// @ts-expect-error There is no such choice.
workflow("orders", { onError: "park" }, () => 1);
workflow(emails, { retries: 2, onError: "hold" }, async (ctx) => {
  await ctx.defer("apologize", send, ctx.data, { on: ["failed"] });
  // @ts-expect-error
  await ctx.defer("apologize", send, 1);
  // @ts-expect-error
  await ctx.step("deliver", deliver, { args: [ctx.data, "one"] });
  // @ts-expect-error
  await ctx.step("deliver", deliver);
  const receipt = await ctx.step("deliver", deliver, { args: [ctx.data, 1], timeout: "30s" });
  is<Receipt>()(receipt);
  const doubled = await ctx.step("double", (count) => 2 * count, { args: [21] });
  is<number>()(doubled);
  const winner = await ctx.race([ctx.wait<string>("reply"), () => ctx.sleep("limit", "1d")]);
  if (winner.index === 0) is<string>()(winner.value);
  return receipt;
});

declare const db: outbox.Database;
is<string>()(await outbox.submit(db, send, { to: "a" }, { delay: "10 min", track: true }));
is<string | null>()(await outbox.taskId(db, await outbox.submit(db, tick)));
// @ts-expect-error
await outbox.submit(db, emails, 1);

const session = emails.named("ann");
is<Receipt>()(await client.result(session));
is<Receipt>()(await client.result(await client.signal(send.named("ann"), "go", 1, { start: { to: "a" }, key: "a" })));
await client.signal(session, "go", 1, { id: "first" });
await client.cancel(session);
await client.submit(emails, { to: "a" }, { taskName: "ann", restart: true });
// @ts-expect-error
await client.signal(session, "go", 1, { start: 1 });
// @ts-expect-error
await client.signal("emails@1", "go", 1, { start: { to: "a" } });
workflow(emails, async (ctx) => {
  // @ts-expect-error
  await ctx.spawn("child", emails, ctx.data, { taskName: "ann" });
  // @ts-expect-error
  if (await ctx.shouldContinue()) return ctx.continueWith(1);
  return ctx.continueWith(ctx.data);
});

// Calls that name a topic by text, and give or infer the result's type.
const plain = await client.submit("emails", 1);
is<string>()(plain);
is<unknown>()(await client.result(plain));
is<Receipt>()(await client.result<Receipt>(plain));
is<number>()(await client.request<number>("ticks"));
const converted = await client.result(plain, { resultType: String });
is<string>()(converted);
const assigned: Receipt = await client.result(plain);
const all: Worker[] = [send, tick, parsed];
const one: Worker<Receipt> = send;
const inferred = [send, tick];
await run([...all, one, ...inferred, worker<Email, Receipt>("emails", () => assigned)]);
new TestContext(1, { client: { submit: async (topic: string) => `${topic}@1` } });
new TestContext(1, { client: { submit: async (topic, data) => `${topic}@${String(data)}` } });
new TestContext(1, { client: { signal: async (task, name) => console.log(task, name) } });
