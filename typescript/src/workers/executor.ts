// What a runner needs from the child processes that run its handlers.

import type { Context } from "../context.js";
import type { Worker } from "../worker.js";
import type { Verdict } from "./attempt.js";
import type { Lease } from "./lease.js";

export interface Job {
  worker: Worker;
  /** The supervisor's stand-in for the context in the child process. Aborting its signal stops the handler. */
  ctx: Context;
  lease: Lease;
  /** Called when a child has taken the task, and its time limit begins. */
  onStart(): void;
}

export interface Executor {
  /** The number of tasks that can run at a time, over all workers. */
  readonly size: number;
  /** Calls `listener` with the number of idle processes, whenever that changes. */
  onIdle(listener: (count: number) => void): void;
  /**
   * Runs a task's handler in a child process, and resolves once it has certainly ended. The result is undefined if
   * `job.signal` was aborted.
   */
  run(job: Job): Promise<Verdict | undefined>;
  /**
   * Starts no more tasks, and returns the unstarted ones to their queue. The exit hooks of the child processes may run
   * while `hasGrace` returns true.
   */
  stop(hasGrace: () => boolean): void;
  /** Resolves when the processes have ended. */
  close(): Promise<void>;
}
