// Replays one task as its next delivery would, up to the first step that would run, and reports the problems found.

import type { Context } from "../context.js";
import { runAsTask } from "../current.js";
import { asError, ChildFailed, InvalidPayload, StepFailed, WaitTimeout } from "../errors.js";
import { handlerMiddleware } from "../middleware.js";
import { Deferrals } from "../steps/deferrals.js";
import { canBeFixed } from "../steps/error-holds.js";
import { hasEffect, shownKind, unnumbered } from "../steps/path.js";
import { StepLog } from "../steps/replay.js";
import { Deferred } from "../transport/async.js";
import type { IntegerReader } from "../values/json.js";
import type { Worker } from "../worker.js";
import { failureOf, reasonOf } from "../workers/outcome.js";
import { onStrayError } from "../workers/strays.js";
import { dryContext, type Observer } from "./context.js";
import { type Deploy, serves } from "./deploy.js";
import type { Finding } from "./report.js";
import type { Unfinished } from "./unfinished.js";

const NEEDS_BROKER = "the handler needs a response from the broker outside a step";
const UNKNOWN_STEP = "is running or was interrupted, so its current step is unknown; do not rename or patch that step";
const HOLDS_LATER = "it is held at any new call that may be this one under another name";
const OLD_QUEUE = "keep a worker on that queue until these tasks have ended";
const LEFT_SIGNAL =
  "if that code has skipped it for its type, resume the task after the deploy, or send a corrected signal";
const SUBJECTS: Record<string, string> = {
  step: "the value of step",
  wait: "the signal for",
  signal: "a signal",
  join: "a result of",
};

export async function replay(
  worker: Worker,
  task: Unfinished,
  readInteger: IntegerReader,
  deploy: Deploy = { topics: [], failsOnSkipped: false },
): Promise<Finding[]> {
  const run = new DryRun(worker, task, deploy, readInteger);
  await run.call();
  return [...run.findings(), ...run.leftSignals(), ...run.unknownStep()];
}

class DryRun implements Observer {
  readonly #ctx: Context;
  readonly #divergences: string[] = [];
  readonly #misfits: Finding[] = [];
  readonly #deferralQueues = new Set<string>();
  readonly #leftSignals: string[] = [];
  /** Settled to end the replay without waiting for the handler. */
  readonly #interrupted = new Deferred<undefined>();
  #hasNeededBroker = false;
  #error: Error | undefined;
  /** The step log as it was exported. It is read only if the replay takes a signal. */
  #recorded: StepLog | undefined;

  constructor(
    private readonly worker: Worker,
    private readonly task: Unfinished,
    private readonly deploy: Deploy,
    readInteger: IntegerReader,
  ) {
    this.#ctx = dryContext(task, this, readInteger);
  }

  diverged(reason: string): void {
    // Ignore a divergence from the log if the check itself has ended the handler early.
    if (!this.#hasNeededBroker) this.#divergences.push(reason);
  }

  misfit(tag: string, name: string, detail: string): void {
    // If the task is parked, a signal of the wrong type is only a warning, because the deployed code has skipped that
    // signal too.
    const kind = tag === "signal" && this.task.state === "parked" ? "warning" : "misfit";
    const reason = `${SUBJECTS[tag] ?? tag} \`${unnumbered(name)}\` does not fit its type`;
    this.#misfits.push({ kind, reason, detail });
  }

  needsBroker(): void {
    this.#hasNeededBroker = true;
    this.#interrupted.resolve(undefined);
  }

  defersTo(queue: string): void {
    this.#deferralQueues.add(queue);
  }

  takesSignal(name: string, number: number): void {
    // Release 0.3.0 records no skips.
    if (this.task.state === "parked" || this.#hasSkipped(name, number)) this.#leftSignals.push(name);
  }

  /** Calls the handler within its middleware, on which it may depend, but without a span or a Sentry scope. */
  async call(): Promise<void> {
    const ctx = this.#ctx;
    ctx.workflow = this.worker.policy;
    onStrayError(ctx, (error) => this.#interrupted.reject(error));
    const handle = async () => {
      const handling = handlerMiddleware.run(ctx, () => ctx.leavable(() => this.worker(ctx)));
      await Promise.race([handling, this.#interrupted.promise]).catch((error: unknown) => {
        // Save the handler's error now. If the replay has not reached the end of the step log, `drive` replaces the
        // error with `Held`.
        this.#noteError(error);
        throw error;
      });
    };
    await runAsTask(ctx, () => ctx.drive(this.worker.subscription, handle)).catch((error: unknown) => {
      this.#noteError(error);
    });
  }

  findings(): Finding[] {
    const misfits = this.#misfits;
    if (this.#error instanceof InvalidPayload && misfits.some(({ kind }) => kind === "misfit")) return misfits;
    return [...misfits, ...this.#pathFindings()];
  }

  /** Warns of each signal that the new code takes, although the task has skipped it or parked without it. */
  leftSignals(): Finding[] {
    return this.#leftSignals.map((name) => ({
      kind: "warning",
      reason: `would take a signal \`${name}\` that the deployed code has left`,
      detail: LEFT_SIGNAL,
    }));
  }

  unknownStep(): Finding[] {
    const { state } = this.task;
    const mayBeLost = state !== "parked" && this.#ctx.mayHaveLostStep();
    return state === "running" || mayBeLost ? [{ kind: "warning", reason: UNKNOWN_STEP }] : [];
  }

  #hasSkipped(name: string, number: number): boolean {
    if (!this.#recorded) {
      this.#recorded = new StepLog();
      this.#recorded.addPage({ ...this.task, is_expired: false });
    }
    const signal = this.#recorded.signal(name, number);
    return !!signal && this.#recorded.skips.has(signal, number);
  }

  #noteError(error: unknown): void {
    if (!this.#ctx.parked) this.#error ??= asError(error);
  }

  #pathFindings(): Finding[] {
    const failure = this.#error && failureOf(this.#error);
    const unreached = this.#ctx.unreached();
    const { isWorkflow } = this.worker;
    if (this.#divergences.length) {
      const detail = failure ? reasonOf(failure) : "";
      return this.#divergences.map((reason) => ({ kind: isWorkflow ? "held" : "repeats", reason, detail }));
    }
    if (unreached.length && this.#hasNeededBroker) return [{ kind: "unchecked", reason: NEEDS_BROKER }];
    if (failure && (unreached.length || !(failure.isRetry || isRecorded(this.#error)))) {
      if (this.worker.policy?.holdsOnError && canBeFixed(this.#error))
        return [{ kind: "held", reason: `would fail with ${failure.type}`, detail: failure.message }];
      return [{ kind: "fails", reason: failure.type, detail: failure.message }];
    }
    const reason = this.#ctx.laterHold();
    if (reason) return [{ kind: isWorkflow ? "heldLater" : "repeats", reason }];
    // The new code has either removed an unreached recorded call or moved it to a later point. By default only warn,
    // because the replay cannot tell whether it was also renamed.
    const awaited = this.#droppedByRetry();
    const warnings = unreached.map(({ tag, name }): Finding => ({
      kind: this.deploy.failsOnSkipped && !awaited.has(name) ? "skips" : "warning",
      reason: `does not reach its recorded ${shownKind(tag)}\`${unnumbered(name)}\``,
      detail: isWorkflow && hasEffect(tag) ? HOLDS_LATER : "",
    }));
    warnings.push(...this.#strandedDeferrals());
    // Only warn if a step's arguments differ from the recorded ones, since a new text such as a prompt is harmless. If
    // a loop's order has changed, the task is put on hold once another iteration passes the recorded arguments.
    for (const name of this.#ctx.changedArguments())
      warnings.push({
        kind: "warning",
        reason: `calls \`${unnumbered(name)}\` with other arguments than it has recorded`,
      });
    for (const reason of this.#ctx.patchDoubts()) warnings.push({ kind: "warning", reason });
    // A step that may have been renamed is only a warning: the replay has stopped before it, and the task may never get
    // there.
    for (const rename of this.#ctx.possibleRenames())
      warnings.push({ kind: "warning", reason: `may be held later: ${rename}` });
    return warnings;
  }

  /** Returns the names of the calls that an operator's retry runs again. Unchanged code may reach them much later. */
  #droppedByRetry(): Set<string> {
    const names = new Set<string>();
    for (const { kind, tag, name, attempt } of this.task.entries) {
      if (tag === "again" && !attempt) names.add(name);
      else if ((kind === "step" || kind === "spawn") && tag !== "key") names.delete(name);
    }
    return names;
  }

  /** Warns of each deferred task whose queue the new code neither defers to nor has a worker for. */
  #strandedDeferrals(): Finding[] {
    return new Deferrals(this.task.entries).armed.flatMap(({ name, topic = "" }): Finding[] => {
      if (this.#deferralQueues.has(topic) || serves(this.deploy, topic)) return [];
      const reason = `has deferred \`${unnumbered(name)}\` to ${topic}, which the checked code does not use`;
      return [{ kind: "warning", reason, detail: OLD_QUEUE }];
    });
  }
}

/**
 * Returns whether the error only replays a failure from the step log, and so is not caused by the code being checked.
 */
function isRecorded(error: unknown): boolean {
  if (error instanceof AggregateError) return (error.errors as unknown[]).every(isRecorded);
  return error instanceof StepFailed || error instanceof ChildFailed || error instanceof WaitTimeout;
}
