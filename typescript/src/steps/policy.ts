// What the deliveries of one workflow share.

import type { TryOptions } from "./tries.js";

const REMEMBERED_MS = 60_000;
const REMEMBERED_MAX = 1_000;

/** The reasons for which a worker has lately held a task after the full wait, or has warned. */
export class RecentHolds {
  readonly #heldAt = new Map<string, number>();

  has(reason: string): boolean {
    return performance.now() - (this.#heldAt.get(reason) ?? -Infinity) < REMEMBERED_MS;
  }

  add(reason: string): void {
    if (this.has(reason)) return;
    if (this.#heldAt.size >= REMEMBERED_MAX) this.#heldAt.clear();
    this.#heldAt.set(reason, performance.now());
  }
}

export interface WorkflowPolicy {
  /** The defaults of its steps. */
  options: TryOptions;
  /** The step names in its source. */
  names: readonly string[];
  recentHolds: RecentHolds;
}
