// The settings and state that all runs of one workflow share within a worker.

import type { OuterScopes } from "./outer-scopes.js";
import type { TryOptions } from "./tries.js";

const REMEMBERED_MS = 60_000;
const REMEMBERED_MAX = 1_000;

/**
 * The replay divergences and warnings that a worker has seen in the last minute. If one recurs, the worker shortens its
 * wait for the handler's other branches, or omits the warning.
 */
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
  /** The default retries, backoff and timeout of the workflow's steps. */
  options: TryOptions;
  /** The step names found in the workflow's source files. */
  names: readonly string[];
  /** The source of the handler's function. */
  source?: string;
  /** Returns the digest of the workflow's files. The first call may read them. */
  code: () => string;
  outer: OuterScopes;
  recentHolds: RecentHolds;
  /** Whether the workflow has `onError: "hold"`. */
  holdsOnError: boolean;
}
