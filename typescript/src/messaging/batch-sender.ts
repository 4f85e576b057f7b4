// Sends the batches of all topics with a bounded number of HTTP requests. Batches that are ready together share one
// request to `/v1/publish`, and others use their topic's `:batch` route. A batch is the same on either route, so the
// broker recognises a repeat on the other one.

import { Refused, Unavailable } from "../errors.js";
import { TooLarge } from "../transport/answers.js";
import { Deferred, nextTurn } from "../transport/async.js";
import { errorOf, type Transport } from "../transport/transport.js";
import type { Fault } from "../transport/wire.js";
import { topicPath } from "../values/names.js";

/** Each request under way needs a connection. */
const REQUESTS_MAX = 64;
/** The limit on concurrent requests for slow topics. The rest of `REQUESTS_MAX` is kept for the other topics. */
const SLOW_REQUESTS_MAX = 48;
/**
 * A topic counts as slow if a batch takes this long. It would hold up a multi-topic request for as long as the broker
 * allows.
 */
const SLOW_MS = 1_000;
/** The number of topics that are remembered as slow. When it is reached, all are forgotten. */
const SLOW_TOPICS_MAX = 10_000;
/**
 * How long batches are sent separately after a multi-topic request has failed. The time doubles with each further
 * failure.
 */
const PAUSE_MS = 1_000;
const PAUSE_MS_MAX = 60_000;

export type MessageResult = { id: string } | { error: Fault };
type EntryResult = { results: MessageResult[] } | { error: Fault };

/** The body of a request to `:batch`, and its number of messages. */
export interface Batch {
  json: string;
  count: number;
}

export interface Source {
  topic: string;
  /**
   * Whether the batch may be part of a multi-topic request, which requires that a repeat does no harm. In such a
   * request the broker stops waiting for a slow batch, which may still be stored.
   */
  mayShare: boolean;
  /** Builds the batch to send. It is called just before sending, and again if the send was postponed. */
  seal(): Batch;
}

interface Waiting {
  source: Source;
  results: Deferred<MessageResult[]>;
}

interface Sealed extends Waiting {
  batch: Batch;
}

export class BatchSender {
  #waiting: Waiting[] = [];
  readonly #waitingSlow: Waiting[] = [];
  /** The topics whose last batch was slow, or has failed and is to be repeated. Each gets requests of its own. */
  readonly #slowTopics = new Set<string>();
  #requests = 0;
  #slowRequests = 0;
  #isScheduled = false;
  #pauseMs = PAUSE_MS;
  #pausedUntil = 0;

  constructor(private readonly transport: Transport) {}

  /** Sends a batch once, and returns a result for each message. Throws `Unavailable` if it may be retried. */
  send(source: Source): Promise<MessageResult[]> {
    const results = new Deferred<MessageResult[]>();
    (this.#slowTopics.has(source.topic) ? this.#waitingSlow : this.#waiting).push({ source, results });
    void this.#schedule();
    return results.promise;
  }

  async #schedule(): Promise<void> {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    await nextTurn();
    this.#isScheduled = false;
    while (this.#requests < REQUESTS_MAX) {
      const slow = this.#slowRequests < SLOW_REQUESTS_MAX ? this.#waitingSlow.shift() : undefined;
      const next = slow ?? this.#waiting.shift();
      if (!next) return;
      const first = seal(next);
      if (first) void this.#request(first, slow ? [] : this.#takeCompanions(first), slow !== undefined);
    }
  }

  /** Removes and returns the waiting batches that can share a request with `first`. */
  #takeCompanions(first: Sealed): Sealed[] {
    if (!first.source.mayShare || performance.now() < this.#pausedUntil) return [];
    const companions: Sealed[] = [];
    const skipped: Waiting[] = [];
    const topics = new Set([first.source.topic]);
    let characters = entryOf(first).length;
    let count = first.batch.count;
    let visited = 0;
    for (const waiting of this.#waiting) {
      const { topic, mayShare } = waiting.source;
      const isEligible = mayShare && !topics.has(topic);
      const sealed = isEligible ? seal(waiting) : undefined;
      if (sealed) {
        characters += entryOf(sealed).length;
        count += sealed.batch.count;
        if (!this.transport.batchSize.fits(characters, count)) break;
        topics.add(topic);
        companions.push(sealed);
      }
      if (!isEligible) skipped.push(waiting);
      visited++;
    }
    this.#waiting = skipped.concat(this.#waiting.slice(visited));
    return companions;
  }

  async #request(first: Sealed, companions: Sealed[], isSlow: boolean): Promise<void> {
    this.#requests++;
    if (isSlow) this.#slowRequests++;
    await (companions.length ? this.#postShared([first, ...companions]) : this.#postAlone(first));
    this.#requests--;
    if (isSlow) this.#slowRequests--;
    if (this.#waiting.length || this.#waitingSlow.length) void this.#schedule();
  }

  async #postAlone({ source: { topic }, batch, results }: Sealed): Promise<void> {
    const began = performance.now();
    try {
      const answer = await this.transport.once<{ results: MessageResult[] }>(topicPath(topic, "batch"), batch.json);
      this.#setSlow(topic, performance.now() - began >= SLOW_MS || answer.results.some(isInDoubt));
      results.resolve(answer.results);
    } catch (error) {
      this.#setSlow(topic, error instanceof Unavailable);
      results.reject(error);
    }
  }

  async #postShared(group: Sealed[]): Promise<void> {
    const body = `{"entries":[${group.map(entryOf).join()}]}`;
    try {
      const answer = await this.transport.once<{ entries?: EntryResult[] }>("/v1/publish", body, { isOptional: true });
      // A custom `fetch` of the application may implement only the single-topic route `:batch`.
      if (answer.entries?.length !== group.length) throw new Unavailable("the response lacks an entry for each topic");
      for (const [index, sealed] of group.entries()) this.#settle(sealed, answer.entries[index] as EntryResult);
      this.#pauseMs = PAUSE_MS;
    } catch (error) {
      if (error instanceof TooLarge) this.transport.batchSize.shrink([{ json: body }]);
      else this.#pause();
      // The broker stored nothing of a refused multi-topic request, so requeue its batches to succeed or fail
      // separately.
      if (error instanceof Refused) this.#waiting = [...group, ...this.#waiting];
      else for (const { results } of group) results.reject(error);
    }
  }

  #settle({ source: { topic }, results }: Sealed, entry: EntryResult): void {
    if ("results" in entry) {
      this.#setSlow(topic, entry.results.some(isInDoubt));
      results.resolve(entry.results);
      return;
    }
    const error = errorOf(entry.error);
    this.#setSlow(topic, error instanceof Unavailable);
    results.reject(error);
  }

  /** Stops multi-topic requests for a while, because a proxy may not support their route. */
  #pause(): void {
    if (performance.now() < this.#pausedUntil) return;
    this.#pausedUntil = performance.now() + this.#pauseMs;
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);
  }

  #setSlow(topic: string, isSlow: boolean): void {
    if (this.#slowTopics.size >= SLOW_TOPICS_MAX) this.#slowTopics.clear();
    if (isSlow) this.#slowTopics.add(topic);
    else this.#slowTopics.delete(topic);
  }
}

/**
 * Forms the batch to send. If the callers of all its messages have given up, resolves `results` and returns undefined.
 */
function seal({ source, results }: Waiting): Sealed | undefined {
  const batch = source.seal();
  if (batch.count) return { source, results, batch };
  results.resolve([]);
  return undefined;
}

function entryOf({ source, batch }: Sealed): string {
  return `{"topic":${JSON.stringify(source.topic)},"batch":${batch.json}}`;
}

function isInDoubt(result: MessageResult): boolean {
  return "error" in result && result.error.kind === "retry";
}
