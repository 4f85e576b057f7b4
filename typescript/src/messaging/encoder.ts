// Encodes outgoing messages with their topic's schema, and passes them to the publisher in order.

import { Refused, Unavailable } from "../errors.js";
import { backoffMs, type Deferred, nextTurn, sleep } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import type { Limits, Transport } from "../transport/transport.js";
import type { NewMessage, SchemaTag, TopicSchema } from "../transport/wire.js";
import { encodeLabelled } from "../values/codec.js";
import { type Attributes, attributesOf, type ChildOptions, INHERITED, PREFIX } from "../values/options.js";
import { type SchemaChoice, schemaChoiceOf, type SchemaOptions } from "../values/schema-options.js";
import { mark } from "../values/typed-json.js";
import type { Publisher, Reencoder } from "./publisher.js";
import { CACHED_MAX, remember } from "./registry.js";
import { lookUpSchema, producerSchemaPath } from "./schema-lookup.js";
import { SchemaWriter, unmarked } from "./schema-writer.js";

/** The age at which a topic's schema is looked up again. */
const REFRESH_MS = 60_000;
/** Each request under way needs a connection. */
const REQUESTS_MAX = 16;
/** The shortest interval between two warnings about the successor tasks of a queue. */
const SUCCESSOR_WARNING_MS = 60_000;

/** A message whose `text` may have marks. Later changes of the caller's value do not reach it. */
export interface Draft {
  message: NewMessage;
  isTask: boolean;
  choice: SchemaChoice;
}

type SendOptions = Omit<Parameters<Publisher["send"]>[2], "schema">;

interface Entry extends Draft {
  /** `isUnaware` says that no schema was tried, because none was known to apply. */
  send(message: NewMessage, isUnaware: boolean): void;
  sent: Deferred<string>;
  /** Whether it needs a lookup that begins after it was queued. */
  needsLookup?: boolean;
}

interface Route {
  topic: string;
  choice: SchemaChoice;
  /** Absent if no schema applies. */
  writer?: SchemaWriter | undefined;
  refreshAt: number;
  /** Whether the broker has refused to tell this client the topic's subject. */
  isDenied?: boolean;
  /** Whether the broker would have told of an enforced schema. */
  isTold?: boolean;
  /** The entries stay here until they are passed on, so that no later message overtakes them. */
  waiting: Entry[];
}

export function draftOf(data: unknown, attributes: Attributes, key: string | undefined, options: SchemaOptions): Draft {
  const message = { ...encodeLabelled(data, attributes, mark), attributes, key };
  return { message, isTask: false, choice: schemaChoiceOf(options) };
}

export function draftOfTask(data: unknown, options: ChildOptions): Draft {
  const own = attributesOf(options);
  const attributes = options[INHERITED] ? { ...options[INHERITED], ...own } : own;
  return { ...draftOf(data, attributes, own[`${PREFIX}fairness-key`], options), isTask: true };
}

export class Encoder {
  readonly #routes = new Map<string, Route>();
  /** The subject that each topic has last told. A topic that stops enforcing it no longer tells a mere producer. */
  readonly #subjects = new Map<string, string>();
  /** When each queue may next be warned about. */
  readonly #quietUntil = new Map<string, number>();
  readonly #queued: (() => void)[] = [];
  #requests = 0;

  constructor(
    private readonly transport: Transport,
    private readonly publisher: Publisher,
  ) {}

  /** Returns the message's id once it is stored. */
  send(topic: string, draft: Draft, given: SendOptions, limits: Limits = {}): Promise<string> {
    const route = this.#route(topic, draft.choice);
    const options = { ...given, schema: draft.choice.subject };
    const stored = isPlain(route, draft)
      ? this.publisher.send(topic, unencoded(route, draft), options, limits, this.#reencoder(route, draft))
      : this.#enqueue(route, draft, options, limits);
    return stored.catch((error: unknown) => {
      this.noteFailure(topic, draft, error);
      throw error;
    });
  }

  /** Returns the message that `send` would publish. With `isFresh`, no earlier lookup proves that no schema applies. */
  async encode(topic: string, draft: Draft, { isFresh = false } = {}): Promise<NewMessage> {
    const route = this.#route(topic, draft.choice);
    const needsLookup = isFresh && !route.isDenied && !applies(route.writer, draft);
    if (!needsLookup && isPlain(route, draft)) return unencoded(route, draft);
    let encoded = draft.message;
    const sent = this.transport.defer<string>(`the encoding of a task for ${topic}`);
    const send = (message: NewMessage) => {
      encoded = message;
      sent.resolve("");
    };
    this.#push(route, { ...draft, send, sent, needsLookup });
    await sent.promise.catch((error: unknown) => {
      this.noteFailure(topic, draft, error);
      throw error;
    });
    return encoded;
  }

  /** Warns if a successor task has an older version than `task`. One without a schema has the fields of `readAs`. */
  warnOfOlderSuccessor(topic: string, task: SchemaTag, successor: SchemaTag, readAs: number | null): void {
    const { schema_id = task.schema_id, schema_version: version = readAs } = successor;
    const written = task.schema_version ?? 0;
    if (schema_id !== task.schema_id || version === null || version >= written) return;
    if (performance.now() < (this.#quietUntil.get(topic) ?? 0)) return;
    remember(this.#quietUntil, topic, performance.now() + SUCCESSOR_WARNING_MS);
    this.transport.logger.warn(
      `a task of ${topic} that was written as version ${written} of its schema continues as version ${version}, ` +
        `so its successor loses the fields that version ${version} lacks; ` +
        `to keep them, run the workflow with \`readerVersion: ${written}\` or later`,
    );
  }

  /** Notes that a message has failed. After a refusal, the next message looks up the schema again. */
  noteFailure(topic: string, { choice }: Draft, error: unknown): void {
    if (error instanceof Refused) this.#route(topic, choice).refreshAt = 0;
  }

  /** Returns false also if this client may not read the topic's setting. */
  async isEnforced(topic: string): Promise<boolean> {
    try {
      return (await this.transport.call<TopicSchema>(producerSchemaPath(topic))).is_enforced === true;
    } catch (error) {
      if (error instanceof Refused) return false;
      throw error;
    }
  }

  #route(topic: string, choice: SchemaChoice): Route {
    const { subject = "", pinned = "", minimum = "", isSuccessor = false } = choice;
    const key = `${pinned} ${minimum} ${Number(isSuccessor)} ${subject} ${topic}`;
    let route = this.#routes.get(key);
    if (route) return route;
    for (const [other, { waiting }] of this.#routes) {
      if (this.#routes.size < CACHED_MAX) break;
      if (!waiting.length) this.#routes.delete(other);
    }
    this.#routes.set(key, (route = { topic, choice, refreshAt: 0, waiting: [] }));
    return route;
  }

  #enqueue(route: Route, draft: Draft, options: SendOptions, limits: Limits): Promise<string> {
    const sent = this.transport.defer<string>(`a publish to ${route.topic}`, limits, route.topic);
    const send = (message: NewMessage, isUnaware: boolean) => {
      const reencode = isUnaware ? this.#reencoder(route, draft) : undefined;
      void this.publisher.send(route.topic, message, options, sent, reencode);
    };
    this.#push(route, { ...draft, send, sent });
    return sent.promise;
  }

  #reencoder({ topic, isDenied }: Route, draft: Draft): Reencoder | undefined {
    if (isDenied) return undefined;
    return (sent) =>
      new Promise((resolve) => {
        sent.onEnd(() => resolve(undefined));
        this.#push(this.#route(topic, draft.choice), { ...draft, send: resolve, sent, needsLookup: true });
      });
  }

  #push(route: Route, entry: Entry): void {
    if (route.waiting.push(entry) === 1) void this.#drain(route);
  }

  async #drain(route: Route): Promise<void> {
    for (let failures = 0; route.waiting.length;) {
      await (failures ? sleep(backoffMs(failures - 1), this.transport.closed) : nextTurn());
      if (++this.#requests > REQUESTS_MAX) await new Promise<void>((resolve) => this.#queued.push(resolve));
      const batch = route.waiting.slice(0, BATCH_MAX);
      try {
        await this.#forward(route, batch.filter(isPending));
        route.waiting.splice(0, batch.length);
        failures = 0;
      } catch (error) {
        if (error instanceof Unavailable) failures++;
        else for (const { sent } of batch) sent.reject(error);
        route.waiting = route.waiting.filter(isPending);
      }
      this.#requests--;
      this.#queued.shift()?.();
    }
  }

  async #forward(route: Route, batch: Entry[]): Promise<void> {
    const isStale = performance.now() >= route.refreshAt;
    if (batch.some(({ needsLookup }) => isStale || needsLookup)) await this.#lookUp(route);
    const { writer } = route;
    const written = await writer?.write(batch.filter((entry) => applies(writer, entry)).map(({ message }) => message));
    for (const entry of batch.filter(isPending)) {
      try {
        const message = written?.get(entry.message) ?? unencoded(route, entry);
        if (message instanceof Error) throw message;
        entry.send(message, !applies(writer, entry));
      } catch (error) {
        entry.sent.reject(error);
      }
    }
  }

  async #lookUp(route: Route): Promise<void> {
    const { topic, choice, writer } = route;
    const { found, isTold } = await lookUpSchema(this.transport, topic, choice, this.#subjects.get(topic));
    route.isTold = isTold;
    if (!choice.subject && !(found instanceof Refused)) remember(this.#subjects, topic, found.subject);
    route.isDenied = found instanceof Refused && found.kind === "denied";
    // Each denial is audited.
    route.refreshAt = route.isDenied ? Infinity : performance.now() + REFRESH_MS;
    if (found instanceof Refused) route.writer = undefined;
    // A writer limits its warnings and searches, so it is kept while its schema applies.
    else if (JSON.stringify(found) !== JSON.stringify(writer?.schema))
      route.writer = new SchemaWriter(this.transport, topic, choice, found);
  }
}

/**
 * Returns a message that is sent without a schema. If its topic has begun to enforce one, the broker would give it that
 * schema's id. With the version 0, it is refused instead.
 */
function unencoded({ isTold }: Route, { message }: Draft): NewMessage {
  return isTold ? { ...unmarked(message), schema_version: 0 } : unmarked(message);
}

function isPlain(route: Route, draft: Draft): boolean {
  return !route.waiting.length && performance.now() < route.refreshAt && !applies(route.writer, draft);
}

/** Workers expect JSON on a queue that does not enforce its schema, unless the task asks for the schema. */
function applies(writer: SchemaWriter | undefined, { isTask }: Draft): boolean {
  return !!writer && (writer.schema.isRequired || !isTask);
}

function isPending({ sent }: Entry): boolean {
  return !sent.isDone;
}
