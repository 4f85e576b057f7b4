// What a handler sees of its task.

import type { Client } from "./client.js";
import { bytesOf, decode, dropStaleLabel, encode, shortened, toBase64 } from "./codec.js";
import { runAsTask } from "./current.js";
import { type Duration, millis } from "./duration.js";
import { Parked, Refused } from "./errors.js";
import type { IntegerReader } from "./json.js";
import { StoredMessage } from "./message.js";
import { checkNames, type Optional, type Options, PREFIX } from "./options.js";
import type { DataAnd, Named, Target, TaskId } from "./queue.js";
import type { RequestOptions } from "./requests.js";
import type { Stored } from "./wire.js";

const CHECKPOINT_LEN_MAX = 64 << 10;
export const REASON_LEN_MAX = 1024;

export type ParkOptions = Optional<{ checkpoint: unknown; timeout: Duration; default: unknown; yesOrNo: boolean }>;

export interface Delivery {
  message: Stored & { attempt: number; is_last_attempt?: boolean };
  report(progress: Optional<{ status: string; checkpoint: string }>): Promise<void>;
}

const ANCESTORS_LEN_MAX = 1024;
/** A handler may pass on all its attributes, but these describe only its own task. */
const OWN_ATTRIBUTES = [
  ...["parent-msg-id", "ancestors", "deliver-at-ms", "expires-at-ms", "checkpoint-b64", "answer-b64"],
  ...["reply-to", "correlation-id", "replayed-from-dlq", "replayed-subscription"],
]
  .map((name) => PREFIX + name)
  .concat("x-reply-as-result", "x-original-idempotency-key", "x-replayed-from", "x-replay-count", "x-delivery-attempt");

export class Context<T = unknown> extends StoredMessage<T> {
  /** Counts from 1. Parking uses none. */
  readonly attempt: number;
  /** @internal */
  parked: Parked | undefined;
  readonly #delivery: Delivery;
  readonly #client: Client;
  readonly #readInteger: IntegerReader;
  #checkpoint: string | undefined;
  #abort: AbortController | undefined;

  constructor(client: Client, delivery: Delivery, readInteger: IntegerReader = client.backend.transport.readInteger) {
    super(delivery.message, readInteger);
    this.#readInteger = readInteger;
    this.attempt = delivery.message.attempt;
    this.#client = client;
    this.#delivery = delivery;
    this.#checkpoint = delivery.message.checkpoint;
  }

  get client(): Client {
    return this.#client;
  }

  /** Aborted with `LeaseLost` or `TimeoutError` when the attempt has ended without the handler. */
  get signal(): AbortSignal {
    return (this.#abort ??= new AbortController()).signal;
  }

  get cancelled(): boolean {
    return this.#abort?.signal.aborted ?? false;
  }

  /** Whether a failure now ends the task. It does for a request, which is never retried. */
  get isLastAttempt(): boolean {
    return this.#delivery.message.is_last_attempt ?? false;
  }

  /** A key for side effects: the same in every attempt and after a retry or a replay, and another for any other task. */
  get idempotencyKey(): string {
    const key = this.#delivery.message.idempotency_key;
    if (key === undefined)
      throw new Refused(`the broker gives task ${this.id} no idempotency key; upgrade it`, "unsupported");
    return key;
  }

  /** The task's tree, which has the task's id unless it was submitted into one. */
  get root(): string {
    return this.attributes[`${PREFIX}root-msg-id`] ?? this.id;
  }

  /** The last checkpoint of this or an earlier attempt. Read a binary one from `checkpointBytes`. */
  get checkpoint(): unknown {
    return savedValue(this.#checkpoint, this.#readInteger);
  }

  get checkpointBytes(): Uint8Array | undefined {
    return savedBytes(this.#checkpoint);
  }

  /** Whether the task has been parked and resumed. */
  get resumed(): boolean {
    return this.#delivery.message.answer !== undefined;
  }

  /** The value with which the task was last resumed. */
  get answer(): unknown {
    return savedValue(this.#delivery.message.answer, this.#readInteger);
  }

  get answerBytes(): Uint8Array | undefined {
    return savedBytes(this.#delivery.message.answer);
  }

  /** Reports a status, and saves up to 64 KiB for the next attempt. Resolves once that is as durable as the task. */
  progress(status?: string | number, options: { checkpoint?: unknown } = {}): Promise<void> {
    return handled(this.#report(status, options));
  }

  /**
   * Leaves the handler by throwing `Parked`. The task waits without a worker until a client resumes it, or for `timeout`.
   * Then the handler is called again, with the client's answer or `default` in `answer`.
   *
   * With `yesOrNo`, the broker refuses any other answer, `answer` is a boolean, and `default` is false unless given.
   */
  park(reason: string, options: ParkOptions = {}): Promise<never> {
    checkNames(options, ["checkpoint", "timeout", "default", "yesOrNo"]);
    const yesOrNo = !!options.yesOrNo;
    const fallback = yesOrNo ? (options.default ?? false) : options.default;
    if (yesOrNo && typeof fallback !== "boolean")
      throw new TypeError("the default of a yes-or-no question must be true or false");
    const timeoutMs = options.timeout === undefined ? 0 : Math.max(1, millis(options.timeout));
    const parked = new Parked(shortened(reason, REASON_LEN_MAX), timeoutMs, bounded(fallback), yesOrNo);
    const saved =
      options.checkpoint === undefined
        ? Promise.resolve()
        : this.#report(undefined, { checkpoint: checkpointOf(options.checkpoint) });
    this.parked = parked;
    return handled(
      saved.then(
        () => Promise.reject(parked),
        (error: unknown) => {
          this.parked = undefined;
          throw error;
        },
      ),
    );
  }

  /** Submits a task below this one, in its tree. */
  submit(topic: string, data?: unknown, options?: Options): Promise<string>;
  submit<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, Options>): Promise<TaskId<R>>;
  submit(target: Named, data?: unknown, options: Options = {}): Promise<string> {
    return sendChild(this, this.#below(data, options), (below) =>
      this.client.submit<unknown, unknown>(target, data, below),
    );
  }

  /** Sends a request below this task, in its tree. */
  request<R = unknown>(topic: string, data?: unknown, options?: RequestOptions<R>): Promise<R>;
  request<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, RequestOptions<R>>): Promise<R>;
  request(target: Named, data?: unknown, options: RequestOptions = {}): Promise<unknown> {
    const child = this.#below(data, { ...options, signal: options.signal ?? this.signal });
    return sendChild(this, child, (below) => this.client.request<unknown, unknown>(target, data, below));
  }

  /** @internal */
  abort(reason: Error): void {
    (this.#abort ??= new AbortController()).abort(reason);
  }

  async #report(status: string | number | undefined, options: { checkpoint?: unknown }): Promise<void> {
    checkNames(options, ["checkpoint"]);
    this.#abort?.signal.throwIfAborted();
    const checkpoint = options.checkpoint === undefined ? undefined : toBase64(checkpointOf(options.checkpoint));
    await this.#delivery.report({
      status: status == undefined ? undefined : shortened(status, REASON_LEN_MAX),
      checkpoint,
    });
    this.#checkpoint = checkpoint ?? this.#checkpoint;
  }

  #below<O extends Options>(data: unknown, options: O): O {
    const lineage: Record<string, string> = { [`${PREFIX}parent-msg-id`]: this.id };
    const above = this.attributes[`${PREFIX}ancestors`] ?? this.attributes[`${PREFIX}parent-msg-id`] ?? "";
    if (above || this.root !== this.id) {
      // The space at the end lets a list within the limit keep its last id.
      const ancestors = `${`${this.id} ${above}`.trim()} `;
      lineage[`${PREFIX}ancestors`] = ancestors.slice(0, ancestors.lastIndexOf(" ", ANCESTORS_LEN_MAX));
    }
    const given = Object.entries(options.attributes ?? {}).filter(
      ([name, value]) => !OWN_ATTRIBUTES.includes(name) || value !== this.attributes[name],
    );
    const attributes = { ...lineage, ...Object.fromEntries(given) };
    dropStaleLabel(data, attributes, this.attributes);
    return { ...options, root: options.root ?? this.root, attributes };
  }
}

/** Keeps the rejection of a promise that the handler does not await from ending the process. */
function handled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => undefined);
  return promise;
}

function savedValue(base64: string | undefined, readInteger: IntegerReader): unknown {
  return base64 === undefined ? undefined : decode({ base64 }, "", readInteger);
}

function savedBytes(base64: string | undefined): Uint8Array | undefined {
  return base64 === undefined ? undefined : bytesOf({ base64 });
}

/** Encodes a checkpoint. A handler may set the key 17 in one that it has read back with "17". */
export function checkpointOf(value: unknown): Uint8Array {
  return bounded(value, true);
}

/** Encodes a checkpoint or an answer. */
export function bounded(value: unknown, mergesKeys = false): Uint8Array {
  const bytes = bytesOf(encode(value, undefined, mergesKeys));
  if (bytes.length > CHECKPOINT_LEN_MAX) {
    throw new RangeError(`a checkpoint or answer has ${bytes.length} bytes; at most ${CHECKPOINT_LEN_MAX} are kept`);
  }
  return bytes;
}

/** Leaves out the list of ancestors if a child is too large with it. A cancellation also finds it by its parent. */
async function sendChild<O extends Options, R>(ctx: Context, options: O, send: (options: O) => Promise<R>): Promise<R> {
  try {
    return await runAsTask(ctx, () => send(options));
  } catch (error) {
    const { [`${PREFIX}ancestors`]: ancestors, ...attributes } = options.attributes ?? {};
    if (!ancestors || !(error instanceof Refused) || !error.message.includes("max_message_size")) throw error;
    return runAsTask(ctx, () => send({ ...options, attributes }));
  }
}
