// The part of the scheduler that runs each *suspect*, a task that may have killed a worker, alone in the process.
//
// A handler that waits for another task must not keep that task from running. Its lease therefore goes on *standby*:
// the broker does not count a crash as a failed attempt. The handler continues only after the broker has confirmed the
// end of the standby.

/** How long a task that runs alone may wait for another task before other tasks are let into the process. */
export const YIELD_MS = 500;
/**
 * How long a handler that has lost its lease or timed out delays a task that must run alone. That handler may never
 * end.
 */
export const ABANDONED_MS = 5_000;

export interface TaskEffect<Task> {
  /**
   * `standby` asks the broker not to count a crash against the task, and `start` ends that. `run` calls the handler,
   * and `resume` lets it continue after a wait.
   */
  type: "run" | "release" | "start" | "standby" | "resume";
  task: Task;
}

export interface TaskState<Task> {
  task: Task;
  isSuspect: boolean;
  /** The phase of the task's handler. A task that is returned to its queue counts as ended. */
  phase: "unstarted" | "running" | "ended";
  standby: "off" | "entering" | "on" | "leaving";
  hasLease: boolean;
  /** When the task's lease ended. */
  abandonedAt: number;
  /** How many other tasks the handler waits for. */
  waits: number;
  waitingSince: number;
  /** Whether the handler is kept from continuing although its wait for another task has ended. */
  isPaused: boolean;
}

export class Isolation<Task> {
  readonly #tasks = new Set<TaskState<Task>>();
  /**
   * The tasks that must run alone, and those put on standby to make way for them. While this is empty, no task needs to
   * be isolated.
   */
  readonly #involved = new Set<TaskState<Task>>();
  /** The task that now runs alone in the process, because it may have killed a worker. */
  #alone: TaskState<Task> | undefined;

  constructor(private readonly emit: (effect: TaskEffect<Task>) => void) {}

  /** Whether the process takes no new tasks, because one runs alone or waits to do so. */
  get isClosed(): boolean {
    return !!(this.#alone ?? this.#nextSuspect());
  }

  /**
   * Returns whether the process can take a task. At most one task suspected of crashing workers may wait to start,
   * because the broker forgives a waiting task only a limited number of crashes.
   */
  accepts(isSuspect: boolean): boolean {
    return isSuspect ? ![...this.#involved].some(({ phase }) => phase === "unstarted") : !this.isClosed;
  }

  add(state: TaskState<Task>): void {
    this.#tasks.add(state);
    if (state.isSuspect) this.#involved.add(state);
  }

  remove(state: TaskState<Task>): void {
    this.#tasks.delete(state);
    this.#involved.delete(state);
  }

  /**
   * Applies the broker's response to a `start` or `standby` request for a task that is already running. Its handler
   * continues even after a refusal.
   */
  confirmed(state: TaskState<Task>, now: number): void {
    if (state.standby === "entering") state.standby = "on";
    else if (state.standby === "leaving") {
      state.standby = "off";
      state.waitingSince = now;
      this.resume(state);
    }
  }

  resume(state: TaskState<Task>): void {
    if (state.isPaused) this.emit({ type: "resume", task: state.task });
    state.isPaused = false;
  }

  /** Decides which tasks start or pause now, and returns the time at which to plan again. */
  plan(now: number, isPulling: boolean): number {
    if (this.#alone && quietAt(this.#alone) <= now) this.#alone = undefined;
    if (this.#alone) return this.#planAlone(this.#alone, now);
    const next = this.#nextSuspect();
    if (next) return isPulling ? Infinity : this.#makeWay(next, now);
    for (const state of this.#involved) if (state.isPaused && state.standby === "on") this.#start(state);
    return Infinity;
  }

  #planAlone(alone: TaskState<Task>, now: number): number {
    if (!canStandBy(alone)) return quietAt(alone);
    if (now < alone.waitingSince + YIELD_MS) return alone.waitingSince + YIELD_MS;
    this.#standBy(alone);
    return Infinity;
  }

  #makeWay(next: TaskState<Task>, now: number): number {
    const active = [...this.#tasks].filter((state) => quietAt(state) > now);
    if (!active.length) {
      this.#alone = next;
      this.#start(next);
    }
    // Pause the handlers that wait for other tasks only once nothing else is active, so that they are paused no longer
    // than the isolated task runs.
    if (active.every((state) => canStandBy(state) || state.standby === "entering")) {
      for (const state of active.filter(canStandBy)) this.#standBy(state);
    }
    return active.reduce((time, state) => Math.min(time, quietAt(state)), Infinity);
  }

  #nextSuspect(): TaskState<Task> | undefined {
    for (const state of this.#involved) {
      if (state.isSuspect && state.standby === "on" && (state.phase === "unstarted" || state.isPaused)) return state;
    }
    return undefined;
  }

  #start(state: TaskState<Task>): void {
    state.standby = "leaving";
    this.emit({ type: "start", task: state.task });
  }

  #standBy(state: TaskState<Task>): void {
    state.standby = "entering";
    this.#involved.add(state);
    this.emit({ type: "standby", task: state.task });
  }
}

function canStandBy({ phase, hasLease, standby, waits }: TaskState<unknown>): boolean {
  return phase === "running" && hasLease && standby === "off" && waits > 0;
}

/**
 * Returns the time from which this task no longer keeps another from running alone. A crash then does not count against
 * this task, and is unlikely to be caused by its handler.
 */
function quietAt({ hasLease, standby, phase, abandonedAt }: TaskState<unknown>): number {
  if (hasLease) return standby === "on" ? -Infinity : Infinity;
  return phase === "running" ? abandonedAt + ABANDONED_MS : -Infinity;
}
