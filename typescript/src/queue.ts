// Typed queues, and the argument checks for client calls whose target is a `Queue` or a worker.

import { InvalidPayload, Refused } from "./errors.js";
import { checkDataType, contentTypeOf, convertExactly, type DataType, decode, encodeLabelled } from "./values/codec.js";
import { namedTask, topicName } from "./values/names.js";
import { checkNames, checkText, type Optional, type Options } from "./values/options.js";

export const DEFAULT_SUBSCRIPTION = "workers";

/** The id of a task that returns an `R`. It is a plain string at run time. */
export type TaskId<R = unknown> = string & { readonly "~result"?: [R] };

/** A worker or a `Queue` that takes a `T` and returns an `R`. */
export interface Target<T, R> {
  readonly topic: string;
  readonly subscription: string;
  /** Carries the data and result types for the compiler. It does not exist at run time. */
  "~types"?(data: T): R;
}

/** Keeps the compiler from inferring a type from this use, as `NoInfer` does since TypeScript 5.4. */
export type Given<T> = [T][T extends unknown ? 0 : never];

/** The data and options arguments of a call. The data may be left out only if its type allows `null` or `undefined`. */
export type DataAnd<T, O> = [Extract<null | undefined, T>] extends [never]
  ? [data: Given<T>, options?: O]
  : [data?: Given<T>, options?: O];

export type QueueOptions<T = unknown> = Optional<{
  /** The subscription of its workers. The default is "workers". */
  subscription: string;
  /** Checks the data when it is submitted, and before the handler runs. */
  dataType: DataType<T>;
}>;

/** A queue without its handler: `new Queue<Email, Receipt>("emails")`. `worker(queue, handler)` implements it. */
export class Queue<T = unknown, R = unknown> implements Target<T, R> {
  readonly topic: string;
  readonly subscription: string;
  /** @internal */
  readonly namesSubscription: boolean;
  readonly dataType: DataType<T> | undefined;
  /** Carries the data and result types for the compiler. It does not exist at run time. */
  "~types"?(data: T): R;

  constructor(topic: string, options: QueueOptions<T> = {}) {
    checkNames(options, ["subscription", "dataType"]);
    checkDataType(options.dataType);
    this.topic = topicName(topic);
    this.subscription = options.subscription ?? DEFAULT_SUBSCRIPTION;
    this.namesSubscription = options.subscription !== undefined;
    this.dataType = options.dataType;
    checkText("subscription", this.subscription);
  }

  /** Returns the address of this queue's task with that name. */
  named(text: string): TaskName<T, R> {
    return named<T, R>(this, text);
  }
}

/** Identifies a task by its queue and name. Create one with `named`, and pass it wherever a client takes a task id. */
export class TaskName<T = unknown, R = unknown> {
  readonly topic: string;
  readonly text: string;
  readonly #spelling: string;
  readonly #target: Named;
  /** Carries the data and result types for the compiler. It does not exist at run time. */
  "~types"?(data: T): R;

  constructor(queue: string | Target<T, R>, text: string) {
    const { id, topic } = namedTask(nameOf(queue), text);
    this.topic = topic;
    this.text = text;
    this.#spelling = id;
    this.#target = queue;
  }

  /** @internal */
  get target(): Named {
    return this.#target;
  }

  /** Returns the spelling that HTTP and the command line take too, such as `/default/chat@name:order-42`. */
  toString(): string {
    return this.#spelling;
  }

  toJSON(): string {
    return this.#spelling;
  }
}

/** Returns the address of the task with this name. No such task need exist yet. */
export function named<T = unknown, R = unknown>(topic: string | Target<T, R>, text: string): TaskName<T, R> {
  return new TaskName(topic, text);
}

/** The ways to name a queue in a call: by text, by a worker or by a `Queue`. */
export type Named = string | (Target<never, unknown> & { readonly dataType?: DataType<unknown> | undefined });

/** Returns the topic of a worker or a `Queue`, or the given name. */
export function nameOf(target: Named): string {
  if (typeof target === "string") return target;
  const { topic, subscription } = Object(target) as Partial<Queue>;
  if (typeof topic !== "string" || typeof subscription !== "string")
    throw new TypeError("a queue is named by text, a worker or a Queue");
  if (topic.includes("*")) throw new Refused(`${topic} is a pattern; name one of its queues, by text or as a Queue`);
  return topic;
}

/**
 * Returns the target's topic. Throws `InvalidPayload` if the data does not fit the target's `dataType`, as its worker
 * would.
 */
export function resolve(target: Named, data: unknown, options: Options | undefined): string {
  const topic = nameOf(target);
  // Skip the type check for data with a schema, because only the broker knows how that converts the value.
  if (typeof target === "string" || !target.dataType || options?.schema || options?.schemaVersion) return topic;
  const attributes = { ...options?.attributes };
  try {
    convertExactly(decode(encodeLabelled(data, attributes), contentTypeOf(attributes), BigInt), target.dataType);
  } catch (error) {
    // Report only a type mismatch here. A value that JSON cannot encode may still fit the topic's schema, and otherwise
    // fails when it is sent.
    if (error instanceof InvalidPayload)
      throw new InvalidPayload(`${topic} does not take this data: ${error.message}`, { cause: error.cause });
  }
  return topic;
}

const REMEMBERED_IDS_MAX = 10_000;

/**
 * Remembers the subscription that runs each of a client's latest tasks, because a task id does not include it. For
 * other tasks, the broker takes `workers` or the only subscription.
 */
export class Subscriptions {
  readonly #byTask = new Map<string, string>();

  remember(task: string, target: Named): void {
    const subscription = subscriptionOf(target);
    if (!subscription) return;
    this.#byTask.set(task, subscription);
    if (this.#byTask.size > REMEMBERED_IDS_MAX) this.#byTask.delete(this.#byTask.keys().next().value ?? "");
  }

  of(task: string | TaskName): string {
    return task instanceof TaskName ? subscriptionOf(task.target) : (this.#byTask.get(task) ?? "");
  }
}

/** Returns the subscription that a worker or a `Queue` names, or an empty string if the broker should choose. */
export function subscriptionOf(target: Named): string {
  if (typeof target === "string") return "";
  // Ignore the default subscription of a `Queue`, because its workers may be defined elsewhere with a different
  // subscription.
  return target instanceof Queue && target.subscription === DEFAULT_SUBSCRIPTION ? "" : target.subscription;
}
