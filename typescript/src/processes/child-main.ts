// The program of a child process of `--processes`. It imports the workers, and runs one task at a time.

import { Socket } from "node:net";
import { Context } from "../context.js";
import { LeaseLost } from "../errors.js";
import { isRequest } from "../messaging/requests.js";
import { SIGNALS } from "../run.js";
import { Deferred } from "../transport/async.js";
import { attempt, interrupt } from "../workers/attempt.js";
import { flushReports } from "../workers/call.js";
import type { Lease } from "../workers/lease.js";
import {
  Channel,
  CHANNEL_DESCRIPTOR,
  describeWorkers,
  type FromChild,
  type LeaseMethod,
  packVerdict,
  type ToChild,
  unpackError,
} from "./channel.js";
import { clientOf, type Command, loggerOf, parseCommand } from "./command.js";
import { runExitHooks } from "./exit-hooks.js";
import { escapeFatalErrors } from "./fatal.js";
import { killGroup, type Launcher } from "./launch.js";
import { loadWorkers } from "./load.js";
import { escapeWarnings } from "./node-warnings.js";
import { startThread } from "./thread.js";

type Message<Type> = Extract<ToChild, { type: Type }>;

// systemd signals every process of a service. The supervisor decides when this one ends.
for (const signal of SIGNALS) process.on(signal, () => undefined);
escapeFatalErrors();
escapeWarnings();

const command = parseCommand(process.argv.slice(2)) as Command;
const logger = loggerOf(command);
const supervisor: Launcher = { parent: process.ppid, grandparent: undefined };
startThread("orphan-thread.js", supervisor, logger);
const socket = new Socket({ fd: CHANNEL_DESCRIPTOR }).on("close", () => killGroup(process.pid));
const channel = new Channel<FromChild, ToChild>(socket, receive);

const calls = new Map<number, Deferred<unknown>>();
let callCount = 0;
let running: Context | undefined;

const workers = await loadWorkers(command.targets);
const client = clientOf(command, logger);
channel.send({ type: "ready", workers: describeWorkers(workers), residentBytes: residentBytes() });

function receive(message: ToChild): void {
  if (message.type === "run") void run(message);
  else if (message.type === "return") finishCall(message);
  else if (message.type === "exit") void exit();
  else if (message.type === "shutdown") running?.expectShutdown();
  else if (running) interrupt(running, unpackError(message.reason));
}

async function run({ worker: index, message, schemaError }: Message<"run">): Promise<void> {
  const worker = workers[index];
  if (!worker) throw new RangeError(`there is no worker ${index}`);
  if (schemaError) message.decoded = { ...message.decoded, error: unpackError(schemaError) };
  const remote =
    <M extends LeaseMethod>(method: M) =>
    (...args: Parameters<Lease[M]>) =>
      call(ctx, method, args) as ReturnType<Lease[M]>;
  const ctx: Context = new Context(client, {
    message,
    report: remote("report"),
    append: remote("append"),
    allowTime: remote("allowTime"),
    countOwnWait: remote("countOwnWait"),
  });
  running = ctx;
  // The write is synchronous, so the supervisor learns that the task was taken even if the handler crashes at once.
  channel.send({ type: "taken" });
  const verdict = await attempt(worker, ctx, logger);
  running = undefined;
  channel.send({
    type: "done",
    verdict: verdict && packVerdict(verdict, worker.storeResult || isRequest(message.attributes)),
    wasInterrupted: ctx.cancelled,
    residentBytes: residentBytes(),
  });
}

/** Calls a method of the task's lease in the supervisor. */
function call(ctx: Context, method: LeaseMethod, args: unknown[]): Promise<unknown> {
  // Refuse a call from a task that has ended, because the supervisor would apply it to the next task's lease.
  if (ctx !== running) return Promise.reject(new LeaseLost(`task ${ctx.id} has ended`));
  const returned = new Deferred<unknown>();
  calls.set(++callCount, returned);
  channel.send({ type: "call", call: callCount, method, args });
  return returned.promise;
}

function finishCall({ call, value, error }: Message<"return">): void {
  if (error) calls.get(call)?.reject(unpackError(error));
  else calls.get(call)?.resolve(value);
  calls.delete(call);
}

async function exit(): Promise<void> {
  await Promise.allSettled([client.close(), flushReports(logger)]);
  // The exit hooks need no time limit here, because the supervisor kills a child that takes too long.
  await runExitHooks(logger, () => true);
  process.exit();
}

function residentBytes(): number {
  return command.pool?.bytesPerChild === Infinity ? 0 : process.memoryUsage.rss();
}
