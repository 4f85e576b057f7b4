// Publishes in order. Each topic has one request under way, and the messages that arrive meanwhile form the next.

import { backoffMs, type Deferred, nextTurn, sleep } from "./async.js";
import { jsonArray, takeBatch } from "./batch.js";
import { exceeds } from "./codec.js";
import { Refused, Unavailable } from "./errors.js";
import { topicPath } from "./names.js";
import type { Optional } from "./options.js";
import { errorOf, type Limits, type Transport } from "./transport.js";
import type { Fault, NewMessage } from "./wire.js";

const MESSAGE_LEN_MAX = 4 << 20;
/** Each request under way needs a connection. */
const REQUESTS_MAX = 64;

type BatchOptions = Optional<{ schema: string; must_store: boolean; must_exist: boolean }>;

interface Entry {
  json: string;
  stored: Deferred<string>;
}

interface Route {
  topic: string;
  options: BatchOptions;
  waiting: Entry[];
}

export class Publisher {
  readonly #routes = new Map<string, Route>();
  readonly #queued: (() => void)[] = [];
  #requests = 0;

  constructor(private readonly transport: Transport) {}

  /** Returns the message's id once it is stored. */
  send(topic: string, message: NewMessage, options: BatchOptions, limits?: Limits): Promise<string> {
    if (exceeds(message, MESSAGE_LEN_MAX)) {
      throw new Refused(`a message for ${topic} has more than ${MESSAGE_LEN_MAX} bytes; send a reference to the data`);
    }
    const key = JSON.stringify(options) + topic;
    const route = this.#routes.get(key) ?? { topic, options, waiting: [] };
    const stored = this.transport.defer<string>(`a publish to ${topic}`, limits);
    route.waiting.push({ json: JSON.stringify(message), stored });
    if (!this.#routes.has(key)) void this.#drain(key, route);
    return stored.promise;
  }

  async #drain(key: string, route: Route): Promise<void> {
    this.#routes.set(key, route);
    for (let failures = 0; route.waiting.length;) {
      await nextTurn();
      if (++this.#requests > REQUESTS_MAX) await new Promise<void>((resolve) => this.#queued.push(resolve));
      const batch = takeBatch(route.waiting).filter(isPending);
      if (batch.length) await this.#post(route, batch);
      this.#requests--;
      this.#queued.shift()?.();
      if (batch.some(isPending)) {
        route.waiting = [...batch, ...route.waiting].filter(isPending);
        await sleep(backoffMs(failures++), this.transport.closed);
      } else failures = 0;
    }
    this.#routes.delete(key);
  }

  /** Settles each entry, unless it is to be sent again. */
  async #post({ topic, options }: Route, batch: Entry[]): Promise<void> {
    const fail = ({ stored }: Entry, error: unknown) => {
      if (error instanceof Unavailable) this.transport.lastFailure = error;
      else stored.reject(error);
    };
    try {
      const body = JSON.stringify({ ...options, messages: [] }).replace(/\[\]\}$/, "") + jsonArray(batch) + "}";
      const { results } = await this.transport.once<{ results: ({ id: string } | { error: Fault })[] }>(
        topicPath(topic, "batch"),
        body,
      );
      batch.forEach((entry, index) => {
        const result = results[index];
        if (result && "id" in result) entry.stored.resolve(result.id);
        else if (result) fail(entry, errorOf(result.error));
      });
    } catch (error) {
      for (const entry of batch) fail(entry, error);
    }
  }
}

function isPending({ stored }: Entry): boolean {
  return !stored.isDone;
}
