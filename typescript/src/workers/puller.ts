// Pulls from one subscription when the scheduler allows, retries through outages, and owns the leases.

import { asError, Refused, Unavailable } from "../errors.js";
import { type Decoder, MissingReaderVersion } from "../messaging/decoder.js";
import { after, backoffMs, BLOCKED_MS, CATCH_UP_MS, Condition, nextTurn, sleep } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import { lacksConsumerOptions } from "../transport/reasons.js";
import { RESPONSE_MS, type Transport } from "../transport/transport.js";
import { Warnings } from "../transport/warnings.js";
import { type Leased, NO_CONSUMER_OPTIONS, NO_WORKFLOWS } from "../transport/wire.js";
import { topicPath } from "../values/names.js";
import type { Optional } from "../values/options.js";
import type { Subscribing } from "../values/subscribing.js";
import { Lease } from "./lease.js";
import type { Answer, Call } from "./scheduler.js";
import type { Settler } from "./settler.js";

export const WAIT_MS = 20_000;
/** A younger pull is not aborted: its response may be under way, and those messages would wait for their lease. */
const ABORT_AGE_MS = 500;
const LEFT_OUT = /topic `.*` is left out for now: .*/;
const LEFT_OUT_RETRY_MS = 1_000;
/** The pause after a worker has released tasks, because its `readerVersion` does not exist. */
const MISSING_VERSION_RETRY_MS = 1_000;
/** How long a stopping worker waits for its interrupted pull, before it aborts that. */
const STOP_MS = 2_000;
/**
 * An interrupt can reach the broker before the pull request that it should end, so it is repeated after this time, and
 * then at growing intervals.
 */
const INTERRUPT_AGAIN_MS = 50;
/**
 * How long a stopping worker keeps its last, empty pull open. On a topic pattern, aborting that pull is how the worker
 * unregisters.
 */
const LAST_PEEK_MS = 100;
/** How long closing waits for the last settlements. */
export const CLOSE_MS = 5_000;
/** How often a workflow's worker polls a broker that is too old for workflows, to detect its upgrade. */
const UPGRADE_POLL_MS = 1_000;
const ISOLATES_SUSPECTS = { "x-danube-isolates-suspects": "true" };
const RUNS_WORKFLOWS = { ...ISOLATES_SUSPECTS, "x-danube-runs-workflows": "true" };

/** Returns the headers with which a worker pulls or attaches. */
export function workerHeaders(isWorkflow: boolean | undefined): Record<string, string> {
  return isWorkflow ? RUNS_WORKFLOWS : ISOLATES_SUSPECTS;
}

export interface Receiver {
  /** Returns how many messages it can take. Notify `changed` when that grows. */
  capacity(): number;
  deliver(lease: Lease): void;
  /** Reports the error that has ended the pulls. */
  fail(error: Error): void;
}

/** Tells a puller when to send a request to the broker, and receives the deliveries. */
export interface Intake extends Omit<Receiver, "capacity"> {
  /** Called when the puller is idle. The puller then waits for the next `Puller.call`. */
  ready(): void;
  answered(answer: Answer): void;
}

interface Pulled {
  messages: Leased[];
  ready?: boolean;
  warning?: string;
  left_out?: string[];
}

/** Brings the messages of a subscription to a receiver. */
export interface Feed {
  readonly leases: ReadonlySet<Lease>;
  readonly changed: Condition;
  /** Resolves once the subscription exists, or the feed has ended. */
  start(): Promise<void>;
  /** Delivers no more messages. */
  stop(): void;
  /** Stops, and releases the messages that are not settled. */
  close(): Promise<void>;
}

export type Source = { topic: string; subscription: string; worker: string } & Subscribing &
  Optional<{
    lease_ms: number;
    retries: number;
    backoff_ms: number;
    isWorkflow: boolean;
  }>;

export class Puller implements Feed {
  readonly leases = new Set<Lease>();
  readonly changed = new Condition();
  readonly #abort = new AbortController();
  #isStopped = false;
  #hasJoined = false;
  #hasSetPolicy = false;
  /**
   * Whether the broker can peek (report tasks without leasing them) and interrupt a pull. Presumed until a response
   * shows otherwise.
   */
  #isExact = true;
  /** Whether the last response came from a broker that does not know workflows. */
  #isOldBroker = false;
  #next: Call | undefined;
  #request: { sentAt: number; waits: boolean; isInterrupted: boolean } | undefined;
  readonly #warnings: Warnings;
  /** Where new subscriptions start. The broker does not apply it to the topics that are new to a pattern. */
  #position: string | undefined;
  #hasListed = false;
  #pulling: Promise<void> | undefined;

  constructor(
    private readonly transport: Transport,
    private readonly settler: Settler,
    private readonly decoder: Decoder,
    private readonly source: Source,
    private readonly intake: Intake,
  ) {
    this.#warnings = new Warnings(transport.logger);
    this.#position = source.position;
  }

  async start(): Promise<void> {
    this.#pulling = this.#run().catch((error: unknown) => {
      if (!this.#isStopped) this.intake.fail(asError(error));
      this.stop();
    });
    await this.changed.until(() => this.#hasJoined || this.#isStopped);
  }

  call(call: Call): void {
    this.#next = call;
    this.changed.notify();
  }

  /**
   * Asks the broker to end the pending pull request. Unlike aborting the request, that cannot lose a response with
   * leased tasks.
   */
  interrupt(): void {
    if (this.#next) this.#next = { ...this.#next, waits: false };
    const request = this.#request;
    if (!request?.waits || request.isInterrupted || !this.#isExact) return;
    request.isInterrupted = true;
    void (async () => {
      for (let delayMs = INTERRUPT_AGAIN_MS; this.#request === request; delayMs = Math.min(1000, 2 * delayMs)) {
        void this.#notify({ interrupt: true }, this.#abort.signal);
        await this.changed.until(() => this.#request !== request, delayMs);
      }
    })();
  }

  stop(): void {
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.interrupt();
    this.changed.notify();
    const abortAt = (this.#request?.sentAt ?? -Infinity) + ABORT_AGE_MS;
    const delayMs = this.#request && this.#isExact ? STOP_MS : abortAt - performance.now();
    const cancel = after(delayMs, () => this.#abort.abort());
    void this.#pulling?.finally(cancel);
  }

  async close(): Promise<void> {
    this.stop();
    // A pull that is still waiting would take the released messages again.
    await this.#pulling;
    this.#abort.abort();
    for (const lease of this.leases) lease.release();
    await Promise.all([this.#leave(), this.changed.until(() => !this.leases.size, CLOSE_MS)]);
    for (const lease of this.leases) lease.end();
  }

  /** Lets requests fail with `NoResponder` at once. Otherwise the broker counts this worker for another 30 s. */
  async #leave(): Promise<void> {
    if (!this.#hasJoined) return;
    if (!this.source.topic.includes("*")) await this.#notify({ leave: true });
    // A pull on a topic pattern does not support `leave`, but aborting a long poll also unregisters the worker.
    else if (this.#isExact) await this.#notify({ peek: true, wait_ms: WAIT_MS }, AbortSignal.timeout(LAST_PEEK_MS));
  }

  /** Sends a request that leases nothing, and ignores its outcome. */
  async #notify(fields: object, signal?: AbortSignal): Promise<void> {
    const { topic, subscription, worker } = this.source;
    const body = JSON.stringify({ subscription, worker, must_exist: true, ...fields });
    await this.transport.once(topicPath(topic, "pull"), body, { timeoutMs: CLOSE_MS, signal }).catch(() => undefined);
  }

  async #run(): Promise<void> {
    const { logger } = this.transport;
    for (let failures = 0; ;) {
      this.intake.ready();
      await this.changed.until(() => this.#isStopped || !!this.#next);
      // Send the acks of this event loop iteration before the pull, so that the broker can write the new leases with
      // them.
      await nextTurn();
      const call = this.#next;
      this.#next = undefined;
      if (!call) return;
      if (this.#isStopped) {
        this.intake.answered({ hasMore: false, isExact: this.#isExact });
        return;
      }
      try {
        const neededUpgrade = this.#needsUpgrade();
        const max = neededUpgrade && this.#isExact ? 0 : Math.min(BATCH_MAX, call.max);
        await this.#perform({ max, waits: call.waits && this.#hasJoined && !failures && !neededUpgrade });
        if (this.#needsUpgrade()) {
          if (!neededUpgrade) logger.error(`the workflow of ${this.source.topic} takes no tasks: ${NO_WORKFLOWS}`);
          await sleep(UPGRADE_POLL_MS, this.#abort.signal);
          continue;
        }
        if (failures || neededUpgrade) logger.info(`pulling from ${this.source.topic} again`);
        failures = 0;
      } catch (error) {
        if (error instanceof MissingReaderVersion) {
          await sleep(MISSING_VERSION_RETRY_MS, this.#abort.signal);
          continue;
        }
        if (lacksConsumerOptions(error)) throw new Refused(NO_CONSUMER_OPTIONS, "unsupported");
        if (!(error instanceof Unavailable)) throw error;
        if (!failures) logger.warn(`cannot pull from ${this.source.topic}, retrying: ${error.message}`);
        await sleep(backoffMs(failures++), this.#abort.signal);
      }
    }
  }

  #needsUpgrade(): boolean {
    return this.#isOldBroker && !!this.source.isWorkflow;
  }

  async #perform(call: Call): Promise<void> {
    let hasMore = false;
    try {
      await this.decoder.checkBroker(this.#abort.signal);
      if (this.#needsListing()) await this.#dropPositionIfNoMatch();
      const { messages, ready = false } = await this.#post(call);
      hasMore = !this.#needsUpgrade() && (call.max ? messages.length >= call.max : ready);
      await this.#deliver(messages.map((message) => new Lease(message, this.settler, this.#ended)));
    } catch (error) {
      if (error instanceof Refused) this.#isExact = false;
      // Ignore a refused peek, which an older broker does not support. Any other cause will refuse the next pull too.
      if (call.max || !(error instanceof Refused)) throw error;
    } finally {
      this.intake.answered({ hasMore, isExact: this.#isExact });
    }
  }

  #needsListing(): boolean {
    return !this.#hasListed && this.source.topic.includes("*") && !!this.#position && this.#position !== "earliest";
  }

  /**
   * A cluster below format level 22 tells a pattern's new topics only by the age of its subscriptions. If nothing
   * matches yet there is none, and the position would skip the messages of a topic that appears between two pulls.
   */
  async #dropPositionIfNoMatch(): Promise<void> {
    const { topic, subscription, worker, type } = this.source;
    const body = JSON.stringify({ subscription, consumer: worker, type });
    try {
      // Attaching to a pattern only lists its topics.
      const limits = { signal: this.#abort.signal };
      const { topics } = await this.transport.once<{ topics: string[] }>(topicPath(topic, "attach"), body, limits);
      if (!topics.length) this.#position = undefined;
    } catch (error) {
      // The pull reports a refusal that matters.
      if (!(error instanceof Refused)) throw error;
    }
    this.#hasListed = true;
  }

  async #post({ max, waits }: Call): Promise<Pulled> {
    const { topic, subscription, worker, lease_ms, retries, backoff_ms, type, isWorkflow } = this.source;
    const subscribing = { subscription, type, position: this.#position };
    const wait_ms = waits ? WAIT_MS : 0;
    // Workers with different retry policies would overwrite each other at every pull.
    const policy = (max ? this.#hasSetPolicy : this.#hasJoined) ? {} : { retries, backoff_ms };
    const wanted = max ? { max, lease_ms } : { peek: true };
    this.#request = { sentAt: performance.now(), waits, isInterrupted: false };
    try {
      const pulled = await this.transport.exchange(
        topicPath(topic, "pull"),
        JSON.stringify({ ...subscribing, worker, must_exist: this.#hasJoined, wait_ms, ...wanted, ...policy }),
        { timeoutMs: wait_ms + RESPONSE_MS, signal: this.#abort.signal, headers: workerHeaders(isWorkflow) },
        (response, answer) => {
          this.#isExact = response.headers.get("x-danube-pull-options")?.includes("interrupt") ?? false;
          this.#isOldBroker = response.headers.get("x-danube-knows-workflows") !== "true";
          return answer as Pulled;
        },
      );
      this.#warnings.log(pulled.warning);
      for (const text of pulled.left_out ?? []) this.#warnings.log(text);
      // Through a pattern or a partitioned topic, a pull sets the policy only where it gets messages.
      if (max) this.#hasSetPolicy = pulled.messages[0]?.id.startsWith(`${topic}@`) ?? false;
      this.#hasJoined = true;
      return pulled;
    } catch (error) {
      // A pull fails if all topics of its pattern refuse it. The worker waits for them as for any that is left out.
      const leftOut = error instanceof Refused ? LEFT_OUT.exec(error.message)?.[0] : undefined;
      if (leftOut === undefined || !topic.includes("*")) throw error;
      this.#warnings.log(leftOut);
      this.#hasJoined = true;
      this.changed.notify();
      await sleep(LEFT_OUT_RETRY_MS, this.#abort.signal);
      return { messages: [] };
    } finally {
      this.#request = undefined;
      this.changed.notify();
    }
  }

  /** Pauses after handlers that block. Run back to back, they could outlast the leases of the whole batch. */
  async #deliver(batch: Lease[]): Promise<void> {
    for (const lease of batch) this.leases.add(lease);
    if (this.#needsUpgrade()) {
      for (const lease of batch) lease.release();
      return;
    }
    const messages = batch.map(({ message }) => message);
    for (const message of messages) message.isFromOldBroker = this.#isOldBroker;
    try {
      await this.decoder.decode(messages, this.#abort.signal, { canRelease: true });
    } catch (error) {
      // Another worker may be able to read them.
      for (const lease of batch) lease.release();
      throw error;
    }
    // A task that must run alone comes first, so that it need not wait for the rest of its batch.
    batch.sort((a, b) => Number(!a.message.runs_alone) - Number(!b.message.runs_alone));
    let pausedAt = performance.now();
    for (const lease of batch) {
      if (!lease.hasEnded) this.intake.deliver(lease);
      if (performance.now() - pausedAt > BLOCKED_MS) {
        await this.#catchUp();
        pausedAt = performance.now();
      }
    }
    this.changed.notify();
  }

  /** Waits for the settlements and renewals that are due. */
  async #catchUp(): Promise<void> {
    await sleep(0);
    const done = new AbortController();
    void Promise.allSettled([...this.leases].map(({ flushed }) => flushed)).then(() => done.abort());
    await sleep(CATCH_UP_MS, done.signal);
  }

  readonly #ended = (lease: Lease): void => {
    this.leases.delete(lease);
    this.changed.notify();
  };
}
