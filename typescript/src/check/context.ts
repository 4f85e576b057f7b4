// A context that replays one task from memory, and sends nothing.

import { Client } from "../client.js";
import { Context } from "../context.js";
import { asError } from "../errors.js";
import { type Named, nameOf, TaskName } from "../queue.js";
import type { Child, DeferOptions, JoinOptions } from "../steps/children.js";
import { fieldsOf } from "../steps/replay.js";
import type { StepHost } from "../steps/store.js";
import { SimulatedTask } from "../steps/test-store.js";
import { storedError } from "../task.js";
import { convert, decodeEntry, encodeLabelled } from "../values/codec.js";
import type { IntegerReader } from "../values/json.js";
import { topicName } from "../values/names.js";
import { attributesOf } from "../values/options.js";
import type { Unfinished } from "./unfinished.js";

export interface Observer extends NonNullable<StepHost["dryRun"]> {
  /** Ends the replay at a call whose result only the broker knows. */
  needsBroker(): void;
  /** Reports the queue that the handler passes to `ctx.defer`. */
  defersTo(queue: string): void;
  /** Reports a signal that this replay is the first to take. */
  takesSignal(name: string, number: number): void;
}

export function dryContext(task: Unfinished, observer: Observer, readInteger: IntegerReader): Context {
  const log = new SimulatedTask(task);
  log.load(task.entries);
  const host: StepHost = {
    append: (entries) => {
      for (const entry of entries.record.filter(({ tag }) => tag === "wait")) {
        const { signal, number } = fieldsOf(entry);
        if (typeof signal === "string") observer.takesSignal(signal, Number(number));
      }
      return Promise.resolve(log.append(entries, task.attempt));
    },
    read: (after) => Promise.resolve(log.read(after)),
    encodeChild: ({ data }, options) => {
      const attributes = attributesOf(options);
      return Promise.resolve({ ...encodeLabelled(data, attributes), attributes });
    },
    warn: () => undefined,
    dryRun: observer,
  };
  const ctx = new Context(dryClient(observer), { message: task, report: () => Promise.resolve(), host }, readInteger);

  // Check the type of each child's result now, because a real join decodes results only when all children have ended.
  const decodeResults = (children: Child[], { resultType }: JoinOptions) => {
    const joined = new Set(children.map(({ name, number }) => `${number} ${name}`));
    for (const { state, name, child = 0, value } of task.entries) {
      if (state !== "done" || !joined.has(`${child} ${name}`) || storedError(value)) continue;
      try {
        convert(decodeEntry(value, readInteger), resultType);
      } catch (error) {
        observer.misfit("join", name, asError(error).message);
      }
    }
  };
  const join = ctx.join.bind(ctx);
  const defer = ctx.defer.bind(ctx);
  return Object.assign(ctx, {
    defer: (name: string, target: string, data?: unknown, options?: DeferOptions) => {
      observer.defersTo(topicName(nameOf(target)));
      return defer(name, target, data, options);
    },
    // Bypass `Context.request`, which keeps the task from parking until the reply arrives. In a check, none ever does.
    request: (topic: string) => ctx.client.request(topic),
    join: (children: Child[], options: JoinOptions = {}) => {
      if (Array.isArray(children)) decodeResults(children, options);
      return join(children, options);
    },
  });
}

/** Returns a client that drops what a handler sends. It has no address, so no call can reach a broker. */
function dryClient(observer: Observer): Client {
  // End the replay at a call that needs a response, because a made-up result or error could change the handler's path.
  const stop = () => {
    observer.needsBroker();
    return new Promise<never>(() => undefined);
  };
  const stopIterating = () => ({ next: stop, [Symbol.asyncIterator]: stopIterating });
  const drop = () => Promise.resolve();
  const send = (target: Named) => Promise.resolve(`${topicName(nameOf(target))}@0`);
  const methods: object = {
    ...Object.fromEntries(Object.getOwnPropertyNames(Client.prototype).map((name) => [name, stop])),
    events: stopIterating,
    output: stopIterating,
    submit: send,
    publish: send,
    cancel: () => Promise.resolve(0),
    resume: drop,
    signal: (task: unknown, _name: string, _value: unknown, options: object = {}) =>
      task instanceof TaskName && "start" in options ? send(task.topic) : drop(),
    schedule: drop,
    unschedule: drop,
    close: drop,
  };
  return methods as Client;
}
