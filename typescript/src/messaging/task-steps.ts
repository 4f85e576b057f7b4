// Reads a task's step log, and sends signals to it.

import { ResultExpired, type TaskError } from "../errors.js";
import type { Limits, Transport } from "../transport/transport.js";
import type { LogEntry, LogPage, NewSignal } from "../transport/wire.js";
import { bytesOf, decodeEntry } from "../values/codec.js";
import type { IntegerReader } from "../values/json.js";
import { randomHex, taskPath } from "../values/names.js";
import { checkNames, checkText, type Optional } from "../values/options.js";
import { encodeSignal } from "../values/sizes.js";
import { resolveTask } from "./sessions.js";

export type SignalOptions = Optional<{
  /** The task ignores a signal with the name and the id of an earlier one. The default is random. */
  id: string;
  /** The subscription in which the task gets the signal. The default is all subscriptions. */
  subscription: string;
  /** Raises the size limit of the signal's value from 1 MiB to that of a message. */
  allowLarge: boolean;
}>;

/** An entry of a step log. The fields that its kind does not have are empty. */
export interface StepEntry {
  /** The entry's position in the step log, counted from 1. */
  position: number;
  /** `step` and `spawn` come from a worker, `signal` from a client, and the others from the broker. */
  kind: "step" | "spawn" | "signal" | "spawned" | "outcome";
  /** The call that has recorded the entry, such as `step`, `sleep` or `wait`. */
  tag: string;
  name: string;
  at: Date;
  /** The payload, decoded by its content type, or its raw bytes if decoding fails. */
  readonly value: unknown;
  readonly payload: Uint8Array;
  contentType: string;
  isFailure: boolean;
  /** How long a step has run, in seconds. */
  ran: number;
  attempt: number;
  /** The id of a signal, and who has sent it. */
  id: string;
  principal: string;
  /** The queue of a spawn, and the number of its children. */
  topic: string;
  count: number;
  /** For an entry of the kind `spawned`: the ids of the child tasks. The id of a refused child is empty. */
  children: string[];
  /**
   * For an entry with a child task's outcome: the child's number in its spawn, its id, its state, and why it has not
   * succeeded.
   */
  child: number;
  task: string;
  state: string;
  error: TaskError | undefined;
}

export function readPage(
  transport: Transport,
  task: string,
  subscription: string,
  after: number,
  limits?: Limits,
): Promise<LogPage> {
  const path = taskPath(task, "steps", { after: String(after), subscription });
  return transport.call<LogPage>(path, undefined, limits);
}

export async function readSteps(transport: Transport, task: string, subscription: string): Promise<StepEntry[]> {
  const { id } = await resolveTask(transport, task, "Consume");
  const all: StepEntry[] = [];
  for (;;) {
    const { entries, len, is_expired } = await readPage(transport, id, subscription, all.length);
    if (is_expired)
      throw new ResultExpired(`the steps of task ${id} are no longer kept; raise the queue's \`keep_finished\``);
    all.push(...entries.map((entry) => stepEntryOf(entry, transport.readInteger)));
    if (all.length >= len || !entries.length) return all;
  }
}

export async function sendSignal(
  transport: Transport,
  task: string,
  name: string,
  value: unknown,
  options: SignalOptions,
): Promise<void> {
  checkNames(options, ["id", "subscription", "allowLarge", "start"]);
  const body = { ...signalOf(name, value, options), subscription: options.subscription };
  const answer = await transport.call<{ is_dropped?: boolean }>(taskPath(task, "signal"), body);
  if (answer.is_dropped)
    transport.logger.warn(
      `task ${task} has dropped the answer ${JSON.stringify(name)}: its question is unknown, answered or timed out`,
    );
}

export function signalOf(name: string, value: unknown, options: SignalOptions): NewSignal {
  // Every signal gets an id, so that a request that is repeated after an outage does not signal twice.
  const id = options.id || randomHex(16);
  checkText("the name of a signal", name);
  checkText("id", id);
  return { name, value: encodeSignal(value, options.allowLarge), id };
}

export function stepEntryOf(entry: LogEntry, readInteger: IntegerReader): StepEntry {
  const { position, name, value, error } = entry;
  return {
    position,
    kind: entry.kind as StepEntry["kind"],
    tag: entry.tag ?? "",
    name,
    at: new Date(entry.at),
    get value() {
      try {
        return decodeEntry(value, readInteger);
      } catch {
        return bytesOf(value ?? {});
      }
    },
    get payload() {
      return bytesOf(value ?? {});
    },
    contentType: value?.content_type ?? "",
    isFailure: entry.is_failure,
    ran: (entry.ran_ms ?? 0) / 1000,
    attempt: entry.attempt ?? 0,
    id: entry.id ?? "",
    principal: entry.principal ?? "",
    topic: entry.topic ?? "",
    count: entry.count ?? 0,
    children: entry.children ?? [],
    child: entry.child ?? 0,
    task: entry.task ?? "",
    state: entry.state ?? "",
    error: error && { type: error.type, message: error.message, traceback: error.traceback },
  };
}
