// Keeps the list of brokers current, and takes the client away from a broker that is silent or cannot serve.
//
// A long poll cannot tell such a broker from an empty queue, so the monitor sends requests of its own.

import type { Brokers } from "./brokers.js";

/** The interval between probes of a broker that is in use. Connections are kept for longer. */
const PROBE_INTERVAL_MS = 3_000;
/** An idle client asks for the list of brokers at every third interval. */
const IDLE_INTERVALS = 3;
/** The same after a refusal, because each denial is audited. */
const REFUSED_INTERVALS = 100;

export type Probed =
  | { state: "serving" | "refused" | "unreachable" | "unsent" }
  /** The broker will not respond to the requests that it has. */
  | { state: "silent" | "unable"; reason: Error };

interface Usage {
  /** Aborts each request or stream that is under way. */
  readonly aborts: Set<(reason: Error) => void>;
  /** Whether a request has begun since the last probe. */
  isRecent: boolean;
  isProbing: boolean;
  /** Whether the broker has responded to another request during the probe. */
  hasResponded: boolean;
}

export class Monitor {
  readonly #usages = new Map<string, Usage>();
  #intervalsToRefresh = IDLE_INTERVALS;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isClosed = false;

  constructor(
    private readonly brokers: Brokers,
    private readonly probe: (url: string) => Promise<Probed>,
  ) {}

  /** Watches the broker at `url` for a request or a stream, until the returned function is called. */
  watch(url: string, abort: (reason: Error) => void): () => void {
    const usage = this.#usageOf(url);
    usage.aborts.add(abort);
    usage.isRecent = true;
    this.#schedule();
    return () => usage.aborts.delete(abort);
  }

  responded(url: string): void {
    this.#usageOf(url).hasResponded = true;
    this.#schedule();
  }

  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
  }

  #usageOf(url: string): Usage {
    let usage = this.#usages.get(url);
    if (!usage) {
      usage = { aborts: new Set(), isRecent: false, isProbing: false, hasResponded: false };
      this.#usages.set(url, usage);
    }
    return usage;
  }

  /** The timer keeps neither the process nor an unused client alive. */
  #schedule(): void {
    if (this.#timer !== undefined || this.#isClosed || !(this.brokers.hasAlternative || this.brokers.isCluster)) return;
    const reference = new WeakRef(this);
    this.#timer = setTimeout(() => {
      const monitor = reference.deref();
      if (monitor) monitor.#tick();
    }, PROBE_INTERVAL_MS);
    if (typeof this.#timer === "object") this.#timer.unref();
  }

  #tick(): void {
    // Outside Node.js, a timer would keep the process alive.
    const mayRunWhenIdle = typeof this.#timer === "object" && this.brokers.isCluster;
    this.#timer = undefined;
    // An idle client pauses between probes, because their connections would otherwise keep the process alive for ever.
    const isProbing = [...this.#usages.values()].some((usage) => usage.isProbing);
    if (!isProbing && --this.#intervalsToRefresh <= 0 && this.brokers.isCluster)
      this.#usageOf(this.brokers.current).isRecent = true;
    for (const [url, usage] of this.#usages) {
      if (usage.isProbing) continue;
      if (usage.isRecent || usage.aborts.size) void this.#check(url, usage);
      else this.#usages.delete(url);
    }
    if (mayRunWhenIdle || this.#usages.size) this.#schedule();
  }

  async #check(url: string, usage: Usage): Promise<void> {
    Object.assign(usage, { isRecent: false, isProbing: true, hasResponded: false });
    const probed = await this.probe(url);
    usage.isProbing = false;
    this.#intervalsToRefresh = probed.state === "refused" ? REFUSED_INTERVALS : IDLE_INTERVALS;
    if (probed.state === "serving" || probed.state === "refused") return;
    if (probed.state === "unable" || (probed.state !== "unsent" && !usage.hasResponded)) {
      this.brokers.leave(url, true);
      // A broker that only accepts no more connections, as when it stops, still finishes its requests.
      if ("reason" in probed && this.brokers.hasAlternative)
        for (const abort of [...usage.aborts]) abort(probed.reason);
    }
  }
}
