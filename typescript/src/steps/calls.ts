// The durable calls of one delivery. Combines the modules for steps, waits, children and races, and implements
// `ctx.patched`, `ctx.emit` and the checks at the handler's end.

import { LeaseLost, OutputTooLarge, StepRefused } from "../errors.js";
import type { Indexed, NewStep } from "../transport/wire.js";
import { byteLength, decodeEntry, encode, exceeds } from "../values/codec.js";
import type { IntegerReader } from "../values/json.js";
import { checkNames, checkText, type Optional } from "../values/options.js";
import { failureOf, framesOf, reasonOf } from "../workers/outcome.js";
import type { StepRun } from "./branches.js";
import { Abandoned, type Call } from "./call.js";
import { Children } from "./children.js";
import { Continuation } from "./continuation.js";
import { sha256 } from "./fingerprint.js";
import { StepFunctions } from "./function.js";
import { RECORD_LEN_MAX } from "./output-buffer.js";
import { ParkAnswer, type Reading } from "./park-answers.js";
import { skipReason } from "./path.js";
import { Races } from "./race.js";
import { RepeatedQuestions } from "./repeated-questions.js";
import { fieldsOf } from "./replay.js";
import { CallTracker, checkName } from "./tracker.js";
import { Waits } from "./waits.js";

const PART_LEN_MAX = 256;
/** The most names that a warning about unconsumed signals lists. */
const WARNED_NAMES_MAX = 5;

/** @internal */
export class Steps {
  readonly calls: CallTracker;
  readonly functions: StepFunctions;
  readonly waits: Waits;
  readonly children: Children;
  readonly races: Races;
  readonly continuation: Continuation;
  readonly repeatedQuestions = new RepeatedQuestions();
  /** The results of `ctx.patched` that this delivery records in the step log. */
  readonly #patches = new Map<string, Promise<boolean>>();
  readonly #parkAnswer = new ParkAnswer();
  #hasFinished = false;

  constructor(
    readonly run: StepRun,
    readInteger: IntegerReader,
  ) {
    this.calls = new CallTracker(run, readInteger);
    this.functions = new StepFunctions(this.calls);
    this.waits = new Waits(this.calls);
    this.children = new Children(this.calls);
    this.races = new Races(this.calls);
    this.continuation = new Continuation(this.calls, this.children);
  }

  /** Returns the idempotency key of a step. An operator's retry may have changed it by recording a salt. */
  keyOf(taskKey: string, step: string): string {
    const { salt } = fieldsOf(this.run.log.find("key", step) ?? {});
    const salted = typeof salt === "string" ? `${step}\n${salt}` : step;
    // A question that is asked again has another signal, which a provider must not drop as a repeat.
    const question = this.run.log.path.questions.of({ kind: "step", name: step });
    return sha256(`${taskKey}:${question ? `${salted}\n${question.signal}` : salted}`).slice(0, 32);
  }

  /** Notes that the workflow of a resumed task has read `ctx.resumed` or `ctx.answer`. */
  noteAnswer(reading: Reading): void {
    const { log, host, owner } = this.run;
    log.path.frontier.answered();
    const warning = this.#parkAnswer.read(reading, { calls: this.calls.names.taken.size, waits: this.waits.begun });
    if (warning) host.warn(`task ${owner.id} ${warning}`);
  }

  patched(id: string): Promise<boolean> {
    checkName(id);
    const { log } = this.run;
    return this.calls.unnumbered("patch", id, async (call) => {
      log.path.patches.ask(id);
      const found = log.find("patch", id);
      if (found) return decodeEntry(found.value, Number) === true;
      const deciding = this.#patches.get(id) ?? this.#decidePatch(call);
      this.#patches.set(id, deciding);
      const answer = await deciding;
      this.calls.noteReturn(call);
      return answer;
    });
  }

  /**
   * Adds a chunk to the task's output. If the caller names no part, `suffix` is appended to the default part's name.
   */
  emit(chunk: unknown, options: Optional<{ part: string }>, suffix: string): Promise<void> {
    checkNames(options, ["part"]);
    if (this.#hasFinished) throw new LeaseLost("the attempt has ended, so it cannot emit");
    const emitter = this.calls.current;
    const part = options.part || ((options.part ?? emitter) || "main") + suffix;
    checkText("part", part);
    if (byteLength(part) > PART_LEN_MAX)
      throw new StepRefused(part, "Invalid", `the name of a part has at most ${PART_LEN_MAX} bytes`);
    const { text } = encode(chunk);
    if (text === undefined) throw new TypeError("a chunk is a JSON value; encode bytes as text");
    if (exceeds({ text }, RECORD_LEN_MAX))
      throw new OutputTooLarge(`a chunk of part ${JSON.stringify(part)} has more than ${RECORD_LEN_MAX} bytes`);
    return this.run.writer.emit(part, text, emitter);
  }

  /**
   * Waits for running steps to finish and for output to be sent. `ending` is the handler's outcome, or undefined if it
   * was parked or interrupted.
   */
  async finish(ending: PromiseSettledResult<unknown> | undefined): Promise<void> {
    // A pending `ctx.wait` may still consume a signal after the handler has ended. Such signals are given back below.
    const abandoned = [...this.calls.open].filter(({ kind }) => kind === "wait");
    try {
      if (ending) await this.#checkEnd(ending);
      // In a dry run (`danube-tasks check`), make an empty call to load the step log, in case the handler has parked
      // without reading it.
      else if (this.run.host.dryRun) await this.run.call("handler", () => Promise.resolve());
    } finally {
      await this.run.finish().finally(() => (this.#hasFinished = true));
    }
    for (const { name } of abandoned) this.run.log.giveBackSignals(name);
  }

  /** Returns the entries that are to be stored with the ack. */
  entriesWithAck(): Indexed<NewStep>[] {
    const { log } = this.run;
    return log
      .waitsToUndo()
      .map((name): NewStep => ({ tag: "unwait", name, value: encode({}) }))
      .concat(this.children.entriesWithAck(), this.continuation.entry ?? [])
      .map((entry, offset) => ({ ...this.calls.flagged(entry), index: log.nextIndex + offset }));
  }

  /** Warns of signals that the handler has not consumed. Call it when the task ends without a successor. */
  warnOfUntakenSignals(mayStartNext: boolean): void {
    const { log, host, owner } = this.run;
    const untaken = log.untakenSignals();
    if (!untaken.length) return;
    const names = [...new Set(untaken.map(({ name }) => JSON.stringify(name)))];
    if (names.length > WARNED_NAMES_MAX) names.splice(WARNED_NAMES_MAX, Infinity, "...");
    const passedOn = mayStartNext ? "; those sent with `start` go to the next task" : "";
    host.warn(`task ${owner.id} ends without having taken ${untaken.length} signal(s): ${names.join(", ")}${passedOn}`);
  }

  /**
   * Warns if the handler has caught a step's error that is not in the step log, because the step then runs again at
   * each replay. Call it when the task parks.
   */
  warnOfCaughtError(): void {
    if (this.functions.unrecorded === undefined) return;
    this.run.host.warn(
      `caught an unrecorded error of step ${JSON.stringify(this.functions.unrecorded)}, which runs again at each delivery; ` +
        "catch it inside the step",
    );
  }

  /** Records which failure ends the task. Call it after `finish`. */
  async recordFailure(thrown: unknown): Promise<void> {
    try {
      await this.run.writer.record(this.calls.failedEntry(thrown));
    } catch (error) {
      // Ignore a refused write, as to a full step log, so that it does not replace the handler's own error.
      if (!(error instanceof StepRefused)) throw error;
    }
  }

  /** Predicts a divergence from the step log that may put the task on hold once it resumes, and returns its reason. */
  laterHold(awaitsAnswer: boolean): string | undefined {
    const { path } = this.run.log;
    // Check only pending sleeps and joins, which may resume before later step log entries and then skip them. Any other
    // durable call appends an entry when it completes, and so resumes at the end of the log.
    const resuming = [...this.calls.open].filter(({ kind }) => kind === "sleep" || kind === "join");
    const marks = awaitsAnswer ? [path.mark] : resuming.map((call) => path.markAfter(call));
    const obstacle = awaitsAnswer || this.calls.open.size ? path.lastingObstacle() : undefined;
    const [unreached = obstacle] = marks.flatMap((mark) => path.firstUnused(mark) ?? []);
    return unreached ? skipReason("continue", unreached) : (path.confusion() ?? path.submitDivergence())?.reason;
  }

  /** Puts a workflow's task on hold if the handler has returned or thrown without replaying all its recorded calls. */
  async #checkEnd(ending: PromiseSettledResult<unknown>): Promise<void> {
    try {
      await this.calls.end(ending.status === "fulfilled" ? "return" : `fail with ${failureOf(ending.reason).type}`);
    } catch (error) {
      if (!(error instanceof Abandoned)) throw error;
      if (ending.status === "fulfilled") return;
      const failure = failureOf(ending.reason);
      const reason = JSON.stringify(reasonOf(failure));
      this.run.host.warn(`the replay of task ${this.run.owner.id} failed: ${reason}`, framesOf(failure));
    }
  }

  /**
   * Decides and records the result of `ctx.patched`. It is false if the task had already passed this point in the code:
   * the step log then has a later call that no concurrent branch of the handler accounts for. It is also false if
   * code with other step names was interrupted here, so that the interrupted step keeps its name and its key.
   */
  async #decidePatch(call: Call): Promise<boolean> {
    const { run } = this;
    run.awaitsLateBranches = true;
    let unused = run.log.path.firstUnused(call.mark);
    while (unused) {
      await run.takeTurnBefore(unused.firstIndex);
      const next = run.log.path.firstUnused(call.mark);
      if (next === unused) break;
      unused = next;
    }
    const answer = !unused && !run.log.path.wasInterruptedAt(call);
    const place = !answer && { fingerprint: run.log.path.placeOfPatch(call.mark) };
    const entry = this.calls.flagged({
      tag: "patch",
      name: call.name,
      value: encode(answer),
      is_inserted: true,
      ...place,
    });
    // Keep other calls from returning during this write. In a replay `patched` returns at once, and both runs must see
    // the same order.
    await run.holdTurns(() => run.writer.record(entry));
    return answer;
  }
}
