// Encodes outgoing messages with their topic's schema, and passes them to the publisher in order.

import { Refused, Unavailable } from "../errors.js";
import { backoffMs, type Deferred, nextTurn, sleep } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import type { Limits, Transport } from "../transport/transport.js";
import type { Body, NewMessage, TopicSchema } from "../transport/wire.js";
import { CONTENT_TYPE, encodeLabelled, exceeds, PAYLOAD_TYPE } from "../values/codec.js";
import { topicPath } from "../values/names.js";
import { type Attributes, attributesOf, type ChildOptions, INHERITED, PREFIX } from "../values/options.js";
import { isBinary, mark, unmark } from "../values/typed-json.js";
import { MESSAGE_LEN_MAX, type Publisher } from "./publisher.js";
import { CACHED_MAX, contentTypeFor, convertAll, type Converted } from "./registry.js";

/** The age at which a topic's schema is looked up again. */
const REFRESH_MS = 60_000;
/** Each request under way needs a connection. */
const REQUESTS_MAX = 16;

/** A message whose `text` may have marks. Later changes of the caller's value do not reach it. */
export interface Draft {
  message: NewMessage;
  isTask: boolean;
}

type SendOptions = Parameters<Publisher["send"]>[2];

interface Entry extends Draft {
  send(message: NewMessage): void;
  sent: Deferred<string>;
}

interface Route {
  topic: string;
  subject: string | undefined;
  schema?: TopicSchema | undefined;
  refreshAt: number;
  hasWarned?: boolean;
  /** The entries stay here until they are passed on, so that no later message overtakes them. */
  waiting: Entry[];
}

export function draftOf(data: unknown, attributes: Attributes, key: string | undefined, isTask: boolean): Draft {
  return { message: { ...encodeLabelled(data, attributes, mark), attributes, key }, isTask };
}

export function draftOfTask(data: unknown, options: ChildOptions): Draft {
  const own = attributesOf(options);
  const attributes = options[INHERITED] ? { ...options[INHERITED], ...own } : own;
  return draftOf(data, attributes, own[`${PREFIX}fairness-key`], true);
}

export class Encoder {
  readonly #routes = new Map<string, Route>();
  readonly #queued: (() => void)[] = [];
  #requests = 0;

  constructor(
    private readonly transport: Transport,
    private readonly publisher: Publisher,
  ) {}

  /** Returns the message's id once it is stored. */
  send(topic: string, draft: Draft, options: SendOptions, limits: Limits = {}): Promise<string> {
    const route = this.#route(topic, options.schema);
    const stored = isPlain(route, draft)
      ? this.publisher.send(topic, unmarked(draft.message), options, limits)
      : this.#enqueue(route, draft, options, limits);
    return stored.catch((error: unknown) => {
      // The schema may have changed.
      if (error instanceof Refused) route.refreshAt = 0;
      throw error;
    });
  }

  /** Returns the message that `send` would publish. */
  async encode(topic: string, draft: Draft, subject: string | undefined): Promise<NewMessage> {
    const route = this.#route(topic, subject);
    if (isPlain(route, draft)) return unmarked(draft.message);
    let encoded = draft.message;
    const sent = this.transport.defer<string>(`the encoding of a task for ${topic}`);
    const send = (message: NewMessage) => {
      encoded = message;
      sent.resolve("");
    };
    if (route.waiting.push({ ...draft, send, sent }) === 1) void this.#drain(route);
    await sent.promise;
    return encoded;
  }

  /** Has the next message look up the schema again. */
  forgetSchema(topic: string, subject: string | undefined): void {
    this.#route(topic, subject).refreshAt = 0;
  }

  /** Returns false also if this client may not read the topic's setting. */
  async isEnforced(topic: string): Promise<boolean> {
    try {
      return (await this.transport.call<TopicSchema>(topicPath(topic, "schema"))).is_enforced === true;
    } catch (error) {
      if (error instanceof Refused) return false;
      throw error;
    }
  }

  #route(topic: string, subject: string | undefined): Route {
    const key = `${subject ?? ""} ${topic}`;
    let route = this.#routes.get(key);
    if (route) return route;
    for (const [other, { waiting }] of this.#routes) {
      if (this.#routes.size < CACHED_MAX) break;
      if (!waiting.length) this.#routes.delete(other);
    }
    this.#routes.set(key, (route = { topic, subject, refreshAt: 0, waiting: [] }));
    return route;
  }

  #enqueue(route: Route, draft: Draft, options: SendOptions, limits: Limits): Promise<string> {
    const sent = this.transport.defer<string>(`a publish to ${route.topic}`, limits);
    const send = (message: NewMessage) => void this.publisher.send(route.topic, message, options, sent);
    if (route.waiting.push({ ...draft, send, sent }) === 1) void this.#drain(route);
    return sent.promise;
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
    if (batch.length && performance.now() >= route.refreshAt) await this.#lookUp(route);
    const { schema } = route;
    const encoded =
      schema &&
      (await this.#encode(
        schema,
        batch.filter((entry) => applies(schema, entry)),
      ));
    for (const entry of batch.filter(isPending)) {
      try {
        entry.send(this.#tagged(route, entry.message, encoded?.get(entry)));
      } catch (error) {
        entry.sent.reject(error);
      }
    }
  }

  async #lookUp(route: Route): Promise<void> {
    const query = route.subject ? `?subject=${encodeURIComponent(route.subject)}` : "";
    let keepMs = REFRESH_MS;
    try {
      route.schema = await this.transport.once<TopicSchema>(topicPath(route.topic, "schema") + query, undefined);
    } catch (error) {
      if (route.subject || !(error instanceof Refused)) throw error;
      route.schema = undefined;
      // Each denial is audited.
      if (error.kind === "denied") keepMs = Infinity;
    }
    route.refreshAt = performance.now() + keepMs;
  }

  /** Bytes count as encoded. They are checked here only if the broker will not refuse them. */
  async #encode(schema: TopicSchema, entries: Entry[]): Promise<Map<Entry, Converted>> {
    const outputs = new Map<Entry, Converted>();
    const inputs = { encode: new Map<Entry, Body>(), decode: new Map<Entry, Body>() };
    const checksBytes = schema.is_enforced === false && !["bytes", "number"].includes(schema.type);
    for (const entry of entries) {
      try {
        const body = unmarked(entry.message, schema.type);
        // The publisher refuses it. JSON can be longer than its binary encoding.
        if (exceeds(body, (isBinary(schema.type) ? 2 : 1) * MESSAGE_LEN_MAX)) outputs.set(entry, body);
        else if (body.text !== undefined) inputs.encode.set(entry, body);
        else if (checksBytes) inputs.decode.set(entry, body);
        else outputs.set(entry, body);
      } catch (error) {
        entry.sent.reject(error);
      }
    }
    for (const action of ["encode", "decode"] as const) {
      const { results } = await convertAll(this.transport, action, schema, [...inputs[action].values()]);
      [...inputs[action]].forEach(([entry, body], index) => {
        const result = results[index] ?? {};
        outputs.set(entry, action === "encode" || result.error ? result : body);
      });
    }
    return outputs;
  }

  #tagged(route: Route, message: NewMessage, encoded: Converted | undefined): NewMessage {
    const { topic, schema } = route;
    if (schema && encoded && !encoded.error) {
      const label = PAYLOAD_TYPE in message.attributes ? PAYLOAD_TYPE : CONTENT_TYPE;
      const attributes = { ...message.attributes, [label]: contentTypeFor(schema.type) };
      const { schema_id, schema_version } = schema;
      return { ...encoded, key: message.key, attributes, schema_id, schema_version };
    }
    if (encoded?.error) {
      if (schema?.is_enforced !== false)
        throw new Refused(`${topic}: ${encoded.error.message}`, "invalid", encoded.error.reason);
      const reason = JSON.stringify(encoded.error.message);
      if (!route.hasWarned)
        this.transport.logger.warn(`${topic} does not enforce its schema, so a message is sent without it: ${reason}`);
      route.hasWarned = true;
    }
    return unmarked(message);
  }
}

function isPlain(route: Route, draft: Draft): boolean {
  return !route.waiting.length && performance.now() < route.refreshAt && !applies(route.schema, draft);
}

/** Workers expect JSON on a queue that does not enforce its schema, unless the task names a subject. */
function applies(schema: TopicSchema | undefined, { isTask }: Draft): boolean {
  return !!schema && (schema.is_enforced !== false || !isTask);
}

function unmarked(message: NewMessage, schemaType?: string): NewMessage {
  return message.text === undefined ? message : { ...message, text: unmark(message.text, schemaType) };
}

function isPending({ sent }: Entry): boolean {
  return !sent.isDone;
}
