// Runs the function of a step, as often as its policy allows, and records how it has ended.

import { type CurrentStep, runAsStep } from "../current.js";
import { blameStep, LeaseLost, PermanentError, StepFailed, StepRefused, TimeoutError } from "../errors.js";
import { after } from "../transport/async.js";
import type { Failure, NewStep } from "../transport/wire.js";
import { type DataType, encode, exceeds } from "../values/codec.js";
import type { Duration } from "../values/duration.js";
import { checkNames, type Optional } from "../values/options.js";
import { valueLenMax } from "../values/sizes.js";
import { failureOf, framesOf, reasonOf } from "../workers/outcome.js";
import { type Call, throwIfCancelled } from "./call.js";
import { OuterScopes } from "./outer-scopes.js";
import { fingerprintOf, hashIn, hasName, isContext, targetOf } from "./fingerprint.js";
import { identityOf } from "./hidden-inputs.js";
import { warningOfLostType } from "./lost-types.js";
import { refusalIn, refusedTry } from "./refused-tries.js";
import { ENTRY_NAME, LANGUAGE } from "./renames.js";
import { fieldsOf } from "./replay.js";
import { INTERRUPTED } from "./strict.js";
import { StrictCalls, UNWATCHED, type Watch } from "./strict-calls.js";
import type { CallTracker } from "./tracker.js";
import { backoffAfter, checkTryOptions, policyOf, type TryPolicy } from "./tries.js";

const OPTION_NAMES = ["resultType", "args", "retries", "backoff", "timeout", "strict"];

const WARNED_MAX = 256;
/** The names of the steps about whose arguments this process has warned. */
const warned = new Set<string>();

export type StepOptions<R = unknown> = Optional<{
  resultType: DataType<R>;
  /** Not allowed here. A step whose function has parameters takes `OptionsWithArgs`. */
  args: never;
  /** How often a failed step is tried again. The default is that of the workflow, or 5. */
  retries: number;
  /** The delay before the second try, which then doubles. The default is that of the workflow, or 1 s. */
  backoff: Duration;
  /** The time limit of one try, after which its `ctx.signal` is aborted. The default is that of the workflow. */
  timeout: Duration;
  /**
   * For a workflow's step that must not be repeated, such as a payment. It is recorded before each try, an interruption
   * uses one of its tries, and the task is held unless each replay reaches it with the same arguments. The data that its
   * function captures counts as arguments, so get timestamps and tokens inside it.
   */
  strict: boolean;
}>;

export type OptionsWithArgs<R, Args extends unknown[] = unknown[]> = Omit<StepOptions<R>, "args"> & {
  /**
   * The function's arguments. Their hash lets a replay notice that steps with the same name have changed their order.
   */
  args: readonly [...Args];
};

export type StepFunction = (...args: unknown[]) => unknown;
type Stored = Pick<NewStep, "value" | "is_failure">;

/** The outcome of one run of a step's function. */
interface Ending {
  entry: Omit<NewStep, "name">;
  cause?: unknown;
  /** What the function has returned. */
  result?: unknown;
}

/** @internal */
export class StepFunctions {
  /** The name of the first step that has thrown an error that is not recorded in the log. */
  unrecorded: string | undefined;
  /** The steps whose functions are running. */
  readonly #running = new Set<Call>();
  readonly #strictCalls: StrictCalls;
  #isShuttingDown = false;
  #namesRecorded: Promise<void> | undefined;

  constructor(private readonly calls: CallTracker) {
    this.#strictCalls = new StrictCalls(calls);
  }

  /** `identity` is the function that the fingerprint names, if `fn` only wraps it. */
  step<R>(
    name: string,
    fn: StepFunction,
    options: StepOptions<R> | OptionsWithArgs<R>,
    identity: (...args: never[]) => unknown = fn,
  ): Promise<R> {
    checkNames(options, OPTION_NAMES);
    if (typeof fn !== "function") throw new TypeError("a step takes a function: write ctx.step(name, () => ...)");
    checkTryOptions(options);
    if (!Array.isArray(options.args ?? [])) throw new TypeError("`args` is an array of the function's arguments");
    const args = [...(options.args ?? [])];
    const { calls } = this;
    const { log, owner } = calls.run;
    const policy = policyOf(options, owner.workflow()?.options);
    const isStrict = options.strict ?? false;
    if (typeof isStrict !== "boolean") throw new TypeError("`strict` is true or false");
    if (isStrict && !owner.workflow())
      throw new StepRefused(name, "Invalid", "a strict step needs a workflow; use workflow() instead of worker()");
    const run = this.#watched(name, fn, args, isStrict);
    const identify = () => identityOf(identity, args, owner.workflow()?.outer ?? new OuterScopes(identity));
    // The steps of `ask` wrap their functions, and are told from others by their question.
    const strict = isStrict && identity === fn ? identify() : undefined;
    const choose = (call: Call) => this.#strictCalls.fingerprintOf(name, call, strict, identify);
    const work = async (call: Call): Promise<R> => {
      if (call.name !== name && !hashIn(call.fingerprint) && !args.every(isContext)) this.#warnOfOpaqueArguments(name);
      if (log.path.replayLength) log.path.compare(call, { isStrict, hasNamedFunction: hasName(identity) });
      const found = log.find("step", call.name);
      const isChecked = this.#strictCalls.names.has(name) && identity === fn;
      const watch = isChecked ? this.#strictCalls.check(name, call, strict ?? identify(), identify) : UNWATCHED;
      const { entry, cause, result }: Omit<Ending, "entry"> & { entry: Stored } = found
        ? { entry: found }
        : await this.#tryUntilEnd(call, run, policy, isStrict, watch);
      if (entry.is_failure) watch.noteFailure();
      if (!found && !entry.is_failure && !options.resultType) this.#warnOfLostType(name, fn, result);
      await calls.takeTurn(call, log.endOf("step", call.name));
      if (!entry.is_failure) return calls.typed("step", call.name, entry.value, options.resultType);
      // The first run throws `StepFailed` just as a replay does, so that the handler takes the same path in both.
      const { type, message, traceback, tries } = fieldsOf(entry);
      const details = { traceback: typeof traceback === "string" ? traceback : "", tries: Number(tries) || 1 };
      const failed = new StepFailed(call.name, String(type), String(message), cause, details);
      throw calls.noteFailure(failed, "step", call.name);
    };
    return calls.named("step", name, fingerprintOf(args, targetOf(identity)), work, choose);
  }

  /**
   * Prepares for a shutdown: records in the step log that each running step, and each that starts from now on, may have
   * had its side effects.
   */
  expectShutdown(): void {
    this.#isShuttingDown = true;
    void Promise.allSettled([...this.#running].map((call) => this.#recordMarker(call)));
  }

  /**
   * Records the step names of the current code in the step log, if needed, so that later code can detect renamed steps.
   */
  async #recordNames(call: Call): Promise<void> {
    const { run } = this.calls;
    const { renames } = run.log.path;
    if (!renames.needsEntry()) return;
    const value = encode({
      names: renames.running().names,
      language: LANGUAGE,
      follows_interruption: run.log.path.followsInterruption(call),
    });
    await run.writer.record(this.calls.flagged({ tag: "again", name: ENTRY_NAME, value }));
    run.check();
  }

  /** Returns the step's function with its arguments. In a replay test, it also notes what the function changes. */
  #watched(name: string, fn: StepFunction, args: unknown[], isStrict: boolean): () => unknown {
    const { host, owner } = this.calls.run;
    const mutations = host.simulation?.mutations;
    if (!mutations || !owner.workflow()) return () => fn(...args);
    const complaint = isStrict && mutations.complaint(name, args);
    if (complaint) throw new PermanentError(`the handler is not replay-safe: ${complaint}`);
    const noteChanges = mutations.watch(name, args);
    return async () => {
      const result = await fn(...args);
      noteChanges();
      return result;
    };
  }

  async #recordMarker(call: Call): Promise<void> {
    const { log, writer } = this.calls.run;
    if (log.path.hasEntries(call)) return;
    await writer.record(this.calls.entryOf(call, { tag: "again", value: encode({ tag: "step" }) }));
  }

  async #recordStart(call: Call, watch: Watch): Promise<void> {
    const { run } = this.calls;
    throwIfCancelled(call);
    run.check();
    const value = encode(watch.startValue());
    await run.writer.record(this.calls.entryOf(call, { tag: "again", value }));
    run.check();
  }

  #warnOfLostType(name: string, fn: StepFunction, result: unknown): void {
    const { owner, host } = this.calls.run;
    const warning = warningOfLostType({ name, target: targetOf(fn), handlerSource: owner.workflow()?.source }, result);
    if (warning) host.warn(warning);
  }

  #warnOfOpaqueArguments(name: string): void {
    const { owner, host } = this.calls.run;
    if (!owner.workflow() || warned.has(name) || warned.size === WARNED_MAX) return;
    warned.add(name);
    host.warn(
      `step ${JSON.stringify(name)} is repeated with arguments that cannot be compared, ` +
        "so a changed order goes unnoticed; pass an id",
    );
  }

  async #tryUntilEnd(
    call: Call,
    fn: () => unknown,
    policy: TryPolicy | undefined,
    isStrict: boolean,
    watch: Watch,
  ): Promise<Ending> {
    const { run } = this.calls;
    // The log carries the rule, so it also applies to code that has lost the option.
    const recordsStart = isStrict || (run.log.path.hasStart(call) && !!run.owner.workflow());
    for (;;) {
      const previous = run.log.find("try", call.name);
      const refusal = previous && run.owner.workflow()?.holdsOnError && refusalIn(previous, call.fingerprint);
      if (refusal) throw refusal;
      // A simulation continues after a park without a replay.
      const needsReplay = this.#strictCalls.withChangedInputs.has(call.name) && !run.host.simulation;
      // `danube-tasks check` skips the backoff, to find out now whether the step's next try would diverge from the step
      // log.
      if (previous && !run.host.dryRun) await run.until(() => run.log.decideBackoff(call.name, needsReplay), call);
      await this.calls.admit(call);
      if (run.host.dryRun) await run.until(() => ({ need: { step: call.name } }), call);
      if (previous) run.writer.restartOutput(call.name);
      const number = previous ? 1 + (Number(fieldsOf(previous).try) || 1) : 1;
      if (recordsStart && policy && run.log.path.isInterrupted(call)) {
        const entry = this.#failedTry(call, INTERRUPTED, policy, number);
        await this.calls.record(call, entry);
        if (entry.tag === "step") return { entry };
        continue;
      }
      if (run.owner.workflow() && !run.host.simulation) await (this.#namesRecorded ??= this.#recordNames(call));
      if (recordsStart) await this.#recordStart(call, watch);
      if (this.#isShuttingDown) await this.#recordMarker(call);
      throwIfCancelled(call);
      const afterTry = watch.beginTry();
      const began = performance.now();
      this.#running.add(call);
      const ending = await this.#try(call, fn, policy, number).finally(() => this.#running.delete(call));
      ending.entry.ran_ms = Math.round(performance.now() - began);
      afterTry();
      const recorded = await this.#record(call, ending);
      if (recorded.entry.tag === "step") return recorded;
    }
  }

  async #try(call: Call, fn: () => unknown, policy: TryPolicy | undefined, number: number): Promise<Ending> {
    const { run } = this.calls;
    const { name } = call;
    try {
      const result = await this.#invoke(call, fn, policy?.timeoutMs ?? Infinity);
      return { entry: { tag: "step", ...storedValue(result, valueLenMax(!!run.owner.workflow())) }, result };
    } catch (cause) {
      throwIfCancelled(call);
      const failure = failureOf(cause);
      const { type, message } = failure;
      if (!policy) {
        if (failure.permanent) return { entry: { tag: "step", ...storedFailure({ type, message }) }, cause };
        this.unrecorded ??= name;
        blameStep(cause, name);
        throw cause;
      }
      // If the task's attempt was interrupted, throw here, so that the error does not use up one of the step's tries.
      run.check();
      if (cause instanceof StepRefused && run.owner.workflow()?.holdsOnError && !run.log.path.hasStart(call)) {
        run.host.warn(
          `step ${JSON.stringify(name)} of task ${run.owner.id} runs again once a deploy gives it another function ` +
            `or other arguments: ${JSON.stringify(reasonOf(failure))}`,
        );
        return { entry: refusedTry(number, cause), cause };
      }
      return { entry: this.#failedTry(call, failure, policy, number), cause };
    }
  }

  /** Returns the entry for a failed try: the step's failure, or a `try` if it will be repeated. */
  #failedTry({ name }: Call, failure: Failure, policy: TryPolicy, number: number): Ending["entry"] {
    const { host, owner } = this.calls.run;
    const { type, message, traceback } = failure;
    const ms = backoffAfter(policy, number, failure);
    if (ms === undefined) return { tag: "step", ...storedFailure({ type, message, traceback, tries: number }) };
    host.warn(
      `step ${JSON.stringify(name)} of task ${owner.id} failed at try ${number}, ` +
        `and is tried again in ${ms / 1000} s: ${JSON.stringify(reasonOf(failure))}`,
      framesOf(failure),
    );
    return { tag: "try", value: encode({ type, message, traceback, try: number, ms }) };
  }

  /**
   * Runs a step's function, and rejects as soon as the step times out or loses a race. The function cannot be stopped,
   * but its `AbortSignal` fires.
   */
  #invoke(call: Call, fn: () => unknown, timeoutMs: number): Promise<unknown> {
    const step: CurrentStep = { owner: this.calls, name: call.name, isRunning: true };
    const invoke = async () => {
      try {
        return await runAsStep(step, fn);
      } finally {
        step.isRunning = false;
      }
    };
    const { owner } = this.calls.run;
    if (timeoutMs === Infinity && !call.branch && !owner.workflow()) return invoke();
    const limit = (step.limit = new AbortController());
    if (timeoutMs < Infinity) owner.allowTime(timeoutMs);
    return new Promise((resolve, reject) => {
      const abort = (error: Error) => {
        cancelTimer();
        reject(error);
        if (step.isRunning) limit.abort(error);
      };
      const cancelTimer = after(timeoutMs, () =>
        abort(new TimeoutError(`the step exceeded its time limit of ${timeoutMs / 1000} s`)),
      );
      call.interrupt = () => abort(new LeaseLost(`step ${JSON.stringify(call.name)} has lost a race`));
      invoke().finally(cancelTimer).then(resolve, reject);
    });
  }

  async #record(call: Call, ending: Ending): Promise<Ending> {
    try {
      await this.calls.record(call, ending.entry);
      return ending;
    } catch (cause) {
      const { owner, writer } = this.calls.run;
      // A value within the broker's size limit can still be too large for a proxy.
      const isTooLarge = cause instanceof StepRefused && cause.type === "StepTooLarge" && !!owner.workflow();
      if (!isTooLarge && cause !== writer.unreportedLoss(call.name)) throw cause;
      // The step has had its effects, so a handler that catches the error must not run it again.
      const { type, message } = isTooLarge ? cause : failureOf(cause);
      const entry = { ...ending.entry, ...storedFailure({ type, message }) };
      await this.calls.record(call, entry);
      return { entry, cause };
    }
  }
}

/** A value that cannot be stored becomes a failure, because the step has had its effects and must not run again. */
function storedValue(result: unknown, lenMax: number): Stored {
  try {
    const value = encode(result);
    if (!exceeds(value, lenMax)) return { value };
    const message = `its value has more than ${lenMax} bytes; return a reference`;
    return storedFailure({ type: "StepTooLarge", message });
  } catch (error) {
    return storedFailure({
      type: "InvalidPayload",
      message: `its value cannot be encoded: ${failureOf(error).message}`,
    });
  }
}

export function storedFailure(fields: { type: string; message: string; traceback?: string; tries?: number }): Stored {
  return { value: encode(fields), is_failure: true };
}
