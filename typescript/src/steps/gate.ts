// The *gate* is the divergence check before each *move* of a handler: a new durable call, or the handler's end. If the
// move does not fit the step log, a workflow's task is put on hold, and a plain worker only logs a warning.
//
// Invariant: no step begins while another call is blocked here, unless an operator has accepted that step.

import { Held, StepRefused } from "../errors.js";
import { encode } from "../values/codec.js";
import { ACCEPTED_ENTRY_NAME, type AcceptedChanges } from "./acceptances.js";
import type { StepRun } from "./branches.js";
import { Abandoned } from "./call.js";
import { QUIET_MS } from "./late.js";
import type { Move } from "./path.js";
import type { RecentHolds } from "./policy.js";

/**
 * How long a diverging replay waits for the handler's other branches if the same divergence was seen recently. A deploy
 * can put thousands of tasks on hold, and the full wait for each would occupy the worker's slots.
 */
const SHORT_QUIET_MS = 10;

export class Gate {
  /**
   * The new durable calls, or the handler's end, that are blocked because they diverge from the step log. They may
   * still pass if concurrent branches replay the recorded calls that were skipped.
   */
  readonly #blocked = new Set<Move>();
  /**
   * The number of callers that wait in the divergence check. Each counts as a running durable call, which keeps the
   * task from parking.
   */
  #waiting = 0;
  /** Set once a divergence has put the task on hold. All pending and later calls of `pass` throw it. */
  #refusal: Error | undefined;
  #hasWarned = false;

  constructor(private readonly run: StepRun) {}

  get isBlocked(): boolean {
    return this.#blocked.size > 0;
  }

  /**
   * Resolves once the handler may make a new durable call or finish. Rejects if a divergence from the step log puts the
   * task on hold. Call it within `StepRun.call`.
   */
  async pass(move: Move): Promise<void> {
    const { log, owner } = this.run;
    const { replayLength, renames, strict, hasUnfitState } = log.path;
    if (!replayLength && !renames.arePossible && !strict.arePossible && !hasUnfitState) return;
    const workflow = owner.workflow();
    if (!workflow) {
      if (move.action === "run" && log.path.divergence(move)) await this.run.takeTurnAfterReplay();
      this.warnOf(move);
      return;
    }
    this.#waiting++;
    try {
      await this.#passOrHold(move, workflow.recentHolds);
    } finally {
      this.#waiting--;
      if (this.#blocked.delete(move)) this.run.notify();
    }
  }

  /** Warns if a plain worker diverges from its step log in a way that would put a workflow's task on hold. */
  warnOf(move: Move): void {
    const { log, host, owner } = this.run;
    const divergence = log.path.divergence(move);
    if (!divergence || divergence.isAccepted) return;
    host.dryRun?.diverged(divergence.reason);
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    host.warn(`task ${owner.id} has left its recorded path, and a workflow would be held: it ${divergence.reason}`);
  }

  async #passOrHold(move: Move, recentHolds: RecentHolds): Promise<void> {
    const { run } = this;
    const { path } = run.log;
    let changesSeen: number | undefined;
    for (;;) {
      await run.takeTurnAfterReplay();
      if (this.#refusal) throw this.#refusal;
      run.check();
      const accepted = path.useAcceptances();
      if (accepted) {
        await this.#record(accepted);
        continue;
      }
      const divergence = path.divergence(move);
      if (divergence?.isAccepted && move.action === "run") path.insert(move.call);
      const reason = divergence?.isAccepted ? undefined : divergence?.reason;
      if (reason) this.#blocked.add(move);
      else if (this.#blocked.delete(move)) run.notify();

      const first = this.#firstBlocked();
      // A new call that an operator has accepted passes even while other calls are blocked. Those may be waiting for
      // recorded calls that the handler replays only after this one.
      if (!first || (!reason && move.action === "run" && path.isInserted(move.call))) return;
      if (first !== move || !reason) {
        await run.nextChange(Infinity);
      } else if (changesSeen === run.changes && run.isIdle(this.#waiting)) {
        // In a unit test, never shorten the wait for other branches. That could put the task on hold by mistake, and
        // only a real broker would redeliver it.
        if (!run.host.simulation) recentHolds.add(reason);
        throw this.#hold(reason);
      } else {
        const isIdle = run.isIdle(this.#waiting);
        if (isIdle) run.owner.allowTime(QUIET_MS);
        changesSeen = run.changes;
        await run.nextChangeOrQuiet(isIdle && recentHolds.has(reason) ? SHORT_QUIET_MS : QUIET_MS);
      }
    }
  }

  async #record(accepted: AcceptedChanges): Promise<void> {
    const entry = { tag: "again", name: ACCEPTED_ENTRY_NAME, value: encode(accepted), is_workflow: true };
    try {
      await this.run.writer.record(entry);
    } catch (error) {
      // A task with a full log can still end.
      if (!(error instanceof StepRefused)) throw error;
    }
  }

  /**
   * Chooses the blocked call, or handler's end, to report as the cause of the divergence. A new call is preferred,
   * because it says more about the code change than one that already has step log entries.
   */
  #firstBlocked(): Move | undefined {
    for (const move of this.#blocked) {
      if (move.action !== "run" || !this.run.log.path.hasEntries(move.call)) return move;
    }
    const [first] = this.#blocked;
    return first;
  }

  #hold(reason: string): Error {
    const { host, log, owner } = this.run;
    const held = new Held(reason, 0, new Uint8Array());
    held.wait = { seen: log.seen, outcomes: 0 };
    host.dryRun?.diverged(reason);
    host.warn(`task ${owner.id} is held: it ${reason}`);
    const isLeft = owner.hold(held);
    this.run.hasEnded ||= isLeft;
    return (this.#refusal = isLeft ? new Abandoned() : held);
  }
}
