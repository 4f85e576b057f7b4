// A context for calling a handler in a unit test, without a broker.

import type { Client, ScheduleOptions } from "./client.js";
import { convert, decode, encode, encodeLabelled, toBase64 } from "./codec.js";
import { bounded, checkpointOf, Context, type Delivery } from "./context.js";
import { LeaseLost, NoResponder } from "./errors.js";
import { type IntegerReader, integerReader } from "./json.js";
import { topicName } from "./names.js";
import { type Attributes, attributesOf, checkNames, type Optional, type Options } from "./options.js";
import { type DataAnd, type Named, nameOf, resolve, type Target, type TaskId } from "./queue.js";
import type { RequestOptions } from "./requests.js";

/** A task that the handler submitted or requested. */
export interface Submitted {
  topic: string;
  data: unknown;
  options: Options;
}

export type TestContextOptions = Optional<{
  id: string;
  attempt: number;
  isLastAttempt: boolean;
  idempotencyKey: string;
  attributes: Attributes;
  checkpoint: unknown;
  answer: unknown;
  cancelled: boolean;
  /** As the option of a `Client`. */
  bigints: boolean;
  /** The result of `ctx.request`, or its error, by topic. */
  replies: Record<string, unknown>;
  /** Becomes `ctx.client`. */
  client: Partial<Client> | Partial<CallsByName>;
}>;

/** Gives types to the parameters of a stub, which a method with overloads does not. */
interface CallsByName {
  submit(topic: string, data?: unknown, options?: Options): Promise<string>;
  request<R>(topic: string, data?: unknown, options?: RequestOptions<R>): Promise<R>;
  schedule(topic: string, name: string, data: unknown, options: ScheduleOptions): Promise<void>;
}

/** Encodes and decodes `data` as a delivery would, and records the handler's calls in `statuses` and `submitted`. */
export class TestContext<T = unknown> extends Context<T> {
  readonly statuses: string[] = [];
  readonly submitted: Submitted[] = [];
  readonly #replies: Map<string, unknown>;
  readonly #readInteger: IntegerReader;

  constructor(data?: T, options: TestContextOptions = {}) {
    checkNames(options, [
      "id",
      "attempt",
      "isLastAttempt",
      "idempotencyKey",
      "attributes",
      "checkpoint",
      "answer",
      "cancelled",
      "bigints",
      "replies",
      "client",
    ]);
    const { id = "/default/test@0", attempt = 1, checkpoint, answer, replies = {} } = options;
    const attributes = { ...options.attributes };
    const readInteger = integerReader(options.bigints, console);
    const delivery: Delivery = {
      message: {
        id,
        attempt,
        is_last_attempt: options.isLastAttempt ?? false,
        idempotency_key: options.idempotencyKey ?? `test:${id}`,
        attributes,
        publish_time: Date.now(),
        ...encodeLabelled(data, attributes),
        ...(checkpoint !== undefined && { checkpoint: toBase64(checkpointOf(checkpoint)) }),
        ...(answer !== undefined && { answer: toBase64(bounded(answer)) }),
      },
      report: ({ status }) => {
        if (status !== undefined) this.statuses.push(status);
        return Promise.resolve();
      },
    };
    super(options.client as Client, delivery, readInteger);
    this.#readInteger = readInteger;
    this.#replies = new Map(Object.entries(replies).map(([topic, reply]) => [topicName(topic), reply]));
    if (options.cancelled) this.abort(new LeaseLost(`task ${id} was cancelled`));
  }

  override submit(topic: string, data?: unknown, options?: Options): Promise<string>;
  override submit<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, Options>): Promise<TaskId<R>>;
  override async submit(target: Named, data?: unknown, options: Options = {}): Promise<string> {
    const topic = resolve(target, data, options);
    encodeLabelled(data, attributesOf(options));
    return Promise.resolve(`${topicName(topic)}@${this.submitted.push({ topic, data, options }) - 1}`);
  }

  override request<R = unknown>(topic: string, data?: unknown, options?: RequestOptions<R>): Promise<R>;
  override request<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, RequestOptions<R>>): Promise<R>;
  override async request<R>(target: Named, data?: unknown, given: RequestOptions<R> = {}): Promise<R> {
    const topic = nameOf(target);
    const { resultType, signal = this.signal, ...options } = given;
    delete options.timeout;
    delete options.replyTopic;
    signal.throwIfAborted();
    await this.submit<unknown, unknown>(target, data, options);
    if (!this.#replies.has(topicName(topic)))
      throw new NoResponder(`the test context has no entry for "${topic}" in \`replies\``);
    const reply = this.#replies.get(topicName(topic));
    if (reply instanceof Error) throw reply;
    const content = encode(reply);
    return convert(decode(content, content.content_type, this.#readInteger), resultType);
  }
}
