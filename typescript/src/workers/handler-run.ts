// Runs a handler for its context: leaves it when the task parks, stops code that outlives it, and finishes its steps.

import type { Context, Delivery } from "../context.js";
import { currentStep } from "../current.js";
import { isPermanent, type Parked } from "../errors.js";
import { isRequest } from "../messaging/requests.js";
import { StepRun } from "../steps/branches.js";
import { never } from "../steps/call.js";
import { Steps } from "../steps/calls.js";
import { HeldOnError, holdFor, markHold } from "../steps/error-holds.js";
import { brokerHost } from "../steps/store.js";
import type { IntegerReader } from "../values/json.js";
import { FIRST_TASK } from "../values/naming.js";

/** @internal */
export class HandlerRun {
  /** The state of this delivery's durable calls (steps, waits and spawns). Created by the first such call. */
  steps: Steps | undefined;
  /** The worker's subscription, which `drive` sets. Undefined if a test calls the handler directly. */
  #subscription: string | undefined;
  /** The calls of `progress`, `submit` and `request` that are under way. */
  #calls = 0;
  /** Rejects the innermost running `leavable` call with `Parked`, which abandons the handler. */
  #leave: ((parked: Parked) => void) | undefined;
  isLeft = false;
  hasReturned = false;
  #hasWarnedOfAbandonedBranch = false;

  constructor(
    private readonly ctx: Context,
    private readonly delivery: Delivery,
    private readonly readInteger: IntegerReader,
  ) {}

  /** Runs a handler with its middleware. Ends after its steps and output are stored, with `Parked` if it waits. */
  async drive<R>(subscription: string, work: () => Promise<R>): Promise<R> {
    this.#subscription = subscription;
    let ending: PromiseSettledResult<R>;
    try {
      ending = { status: "fulfilled", value: await this.leavable(work) };
      this.hasReturned = true;
      if (this.steps?.continuation.isRequested) await this.steps.continuation.checkReturn(ending.value);
    } catch (reason) {
      ending = { status: "rejected", reason };
    }
    // Check the step log even if the handler has made no durable call, because it may have skipped recorded ones.
    const checksLog = this.delivery.message.steps && (this.ctx.workflow ?? this.delivery.host?.dryRun);
    const mayHold = ending.status === "rejected" && this.ctx.workflow?.holdsOnError;
    if (this.steps || checksLog || mayHold) await this.#finishSteps(this.ownSteps(), ending);
    if (this.ctx.parked?.isHold) throw this.ctx.parked;
    if (ending.status === "rejected") throw ending.reason;
    return ending.value;
  }

  /** Runs `work`, but rejects with `Parked` as soon as that is left at a wait. */
  leavable<R>(work: () => Promise<R>): Promise<R> {
    const outer = this.#leave;
    return new Promise((resolve, reject) => {
      const end = () => {
        if (this.#leave !== leave) return;
        this.#leave = outer;
        this.steps?.run.dropWaiters();
        this.steps?.continuation.endHandler();
      };
      const leave = (error: Error) => {
        end();
        reject(error);
      };
      this.#leave = leave;
      work().then((value) => {
        end();
        resolve(value);
      }, leave);
    });
  }

  /** Holds the task in place of an error that would end it, if the workflow asks for that. */
  holdOnError(error: unknown): void {
    if (!this.ctx.workflow?.holdsOnError || this.ctx.parked || this.ctx.cancelled || isRequest(this.ctx.attributes))
      return;
    const { run } = this.ownSteps();
    // An error before the first entry may be due to bad input. A successor's data comes from the workflow itself.
    if (!run.log.nextIndex && !(FIRST_TASK in this.ctx.attributes)) return;
    const hold = holdFor(error, this.#endsTask(error), run);
    if (hold === "accepted") this.ctx.hasFailedForGood = true;
    else this.ctx.parked = hold;
  }

  ownSteps(): Steps {
    if (this.steps) return this.steps;
    const run = new StepRun(
      this.delivery.host ?? brokerHost(this.ctx.client, this.delivery, this.#subscription ?? ""),
      {
        id: this.ctx.id,
        attempt: this.ctx.attempt,
        workflow: () => this.ctx.workflow,
        allowTime: (ms) => {
          // Ignore a failure: in a child process, the call rejects once the attempt has ended.
          if (this.ctx.workflow?.options.timeout) this.delivery.allowTime?.(ms).catch(() => undefined);
        },
        hold: (held) => {
          this.ctx.parked ??= held;
          this.#leave?.(this.ctx.parked);
          return this.#subscription !== undefined;
        },
        signal: this.ctx.signal,
        hasLog: !!this.delivery.message.steps,
        isBusy: () => this.#calls > 0,
        leave: (parked) => {
          if (!this.#leave) return false;
          this.#leave((this.ctx.parked ??= parked));
          return true;
        },
      },
    );
    return (this.steps = new Steps(run, this.readInteger));
  }

  durable<R>(call: (steps: Steps) => Promise<R>): Promise<R> {
    const steps = this.ownSteps();
    // After the handler's end a durable call never settles, except inside a running step, where it is refused as a
    // misuse.
    if (steps.run.hasEnded && steps.calls.current === undefined) return this.abandon();
    const checked = async () => {
      // Throw `Parked` again if the handler has caught it and continued.
      if (this.ctx.parked) throw this.ctx.parked;
      steps.continuation.checkCall();
      return call(steps);
    };
    return handled(steps.races.track(checked));
  }

  /**
   * Returns a promise that never settles, to stop code that has outlived its handler. If the task has parked, it also
   * abandons the running middleware, which could otherwise await that promise for ever.
   */
  never(): Promise<never> {
    if (this.ctx.parked) this.#leave?.(this.ctx.parked);
    return never();
  }

  /** Like `never`, and warns if the caller is a branch of the handler that was still busy when the task parked. */
  abandon(): Promise<never> {
    if (this.ctx.parked?.wait && !this.ctx.parked.isHold && !this.#leave && !this.#hasWarnedOfAbandonedBranch) {
      this.#hasWarnedOfAbandonedBranch = true;
      this.ownSteps().run.host.warn(
        `task ${this.ctx.id} parked before a branch reached its next call; move its slow work into a step`,
      );
    }
    return this.never();
  }

  /** Runs `call`, and keeps the task from parking meanwhile, because the caller may run another step afterwards. */
  async counted<R>(call: () => Promise<R>): Promise<R> {
    if (this.isLeft || this.ctx.parked?.isHold) return this.never();
    currentStep()?.limit?.signal.throwIfAborted();
    this.#calls++;
    const steps = this.ctx.workflow ? this.ownSteps() : this.steps;
    if (steps?.calls.current === undefined) steps?.run.late.busy.add(call);
    try {
      return await call();
    } finally {
      this.#calls--;
      steps?.run.late.busy.delete(call);
      this.steps?.run.notify();
    }
  }

  async #finishSteps(steps: Steps, ending: PromiseSettledResult<unknown>): Promise<void> {
    try {
      await steps.finish(this.ctx.parked || this.ctx.cancelled ? undefined : ending);
      const loss = steps.run.writer.unreportedLoss(undefined);
      // Report dropped output only if the handler has not failed, because its own error says more.
      if (loss && (ending.status === "fulfilled" || this.ctx.parked)) throw loss;
    } catch (error) {
      this.ctx.parked = undefined;
      throw error;
    }
    if (ending.status === "rejected") this.holdOnError(ending.reason);
    if (this.ctx.parked instanceof HeldOnError) await markHold(steps.run);
    if (ending.status === "rejected" && steps.run.log.nextIndex && this.#endsWorkflow(ending.reason)) {
      await steps.recordFailure(ending.reason);
      this.ctx.hasFailedForGood = true;
    }
    const isFinal = ending.status === "fulfilled" ? !steps.continuation.entry : this.#endsTask(ending.reason);
    if (isFinal && !this.ctx.parked && !this.ctx.cancelled)
      steps.warnOfUntakenSignals(ending.status === "fulfilled" && this.ctx.taskName !== undefined);
    if (!this.ctx.parked?.wait) return;
    steps.warnOfCaughtError();
    this.isLeft = true;
    this.ctx.abort(this.ctx.parked);
  }

  #endsWorkflow(error: unknown): boolean {
    return !!this.ctx.workflow && !this.ctx.parked && !isRequest(this.ctx.attributes) && this.#endsTask(error);
  }

  #endsTask(error: unknown): boolean {
    return this.ctx.hasFailedForGood || isPermanent(error) || this.ctx.isLastAttempt;
  }
}

/** Keeps the rejection of a promise that the handler does not await from ending the process. */
export function handled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => undefined);
  return promise;
}
