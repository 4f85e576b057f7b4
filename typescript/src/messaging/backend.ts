// The parts that a client's calls, workers and subscriptions share until the client is closed.

import { Refused } from "../errors.js";
import { type Limits, type Settings, Transport } from "../transport/transport.js";
import { topicName, topicPath } from "../values/names.js";
import { attributesOf, type ChildOptions, INHERITED, PREFIX } from "../values/options.js";
import { Settler } from "../workers/settler.js";
import { draftOf, Encoder } from "./encoder.js";
import { Publisher } from "./publisher.js";
import { Replies } from "./replies.js";
import { Results } from "./results.js";

export class Backend {
  readonly transport: Transport;
  readonly publisher: Publisher;
  readonly encoder: Encoder;
  readonly settler: Settler;
  readonly results: Results;
  readonly replies: Replies;
  /** The running workers and open subscriptions. */
  readonly consumers = new Set<{ close(): Promise<void> }>();
  /** The pending calls that ask whether a topic has consumers, by topic. Concurrent requests share one call. */
  readonly probes = new Map<string, Promise<{ has_consumers: boolean }>>();
  #enforcesExpires = false;
  /** The pending calls that ask whether the broker enforces `expires`, by topic. Concurrent submits share one. */
  readonly #expiresProbes = new Map<string, Promise<void>>();

  constructor(settings: Settings) {
    this.transport = new Transport(settings);
    this.publisher = new Publisher(this.transport);
    this.encoder = new Encoder(this.transport, this.publisher);
    this.settler = new Settler(this.transport);
    this.replies = new Replies(this.transport, this.settler);
    this.results = new Results(this.transport);
  }

  /** Checks and encodes a task. Returns the function that submits it. */
  prepare(topic: string, data: unknown, options: ChildOptions, mustStore = true): (limits?: Limits) => Promise<string> {
    const name = topicName(topic);
    const own = attributesOf(options);
    const attributes = options[INHERITED] ? { ...options[INHERITED], ...own } : own;
    const draft = draftOf(data, attributes, own[`${PREFIX}fairness-key`], true);
    const send = (limits?: Limits) =>
      this.encoder.send(name, draft, { must_store: mustStore, schema: options.schema }, limits);
    if (options.expires == null || this.#enforcesExpires) return send;
    return async (limits = {}) => {
      const probe =
        this.#expiresProbes.get(name) ?? this.#requireExpires(name).finally(() => this.#expiresProbes.delete(name));
      this.#expiresProbes.set(name, probe);
      await this.transport.within(`a publish to ${name}`, limits, () => probe);
      return send(limits);
    };
  }

  /** Refuses a broker that would store `expires` and ignore it. */
  async #requireExpires(topic: string): Promise<void> {
    try {
      await this.transport.call(`${topicPath(topic, "probe")}?require=expires`);
    } catch (error) {
      const isOld = error instanceof Refused && error.message.includes("unknown query parameter");
      throw isOld ? new Refused("the broker does not enforce `expires`; upgrade it") : error;
    }
    this.#enforcesExpires = true;
  }

  /** Posts to a route that needs its topic to exist, and creates a missing topic as a task queue. */
  async configure(topic: string, action: string, body: object): Promise<void> {
    try {
      await this.transport.call(topicPath(topic, action), body);
    } catch (error) {
      if (!(error instanceof Refused && error.kind === "not_found")) throw error;
      await this.transport.call(topicPath(topic, "create"), {});
      await this.transport.call(topicPath(topic, action), body);
    }
  }
}
