// Implements `ctx.race`. The contestant that finishes first in step log order wins, and the result is recorded.
//
// In a replay, each losing contestant runs exactly as far as it did originally. It therefore uses the same step names
// and signals, and starts no new step.

import { runAsContestant } from "../current.js";
import { StepRefused } from "../errors.js";
import { encode } from "../values/codec.js";
import { Abandoned, type Call, never, throwIfCancelled } from "./call.js";
import { Branch, Contest, type RacingCall, register } from "./contest.js";
import { LATE_POLL_MS } from "./late.js";
import { NO_CALLS } from "./race-results.js";
import { type Moment, StepNames } from "./replay.js";
import type { CallTracker } from "./tracker.js";

/** How long a replay waits for a race's loser to repeat its recorded calls. Changed code may never repeat them. */
const LATE_LOSER_MS = 30_000;
const AT_ONCE: Moment = [0, 0, 0];

/** A promise that a durable call has returned, or a function that makes such calls. */
export type RaceEntry = Promise<unknown> | (() => unknown);

export interface Winner<V = unknown, Index extends number = number> {
  /** The winner's index in the array passed to `ctx.race`, from 0. */
  index: Index;
  value: V;
}

/** A union in which `index` determines the type of `value`. */
export type WinnerOf<Entries extends readonly RaceEntry[]> = {
  [Key in keyof Entries]: Winner<
    Awaited<Entries[Key] extends () => infer Result ? Result : Entries[Key]>,
    Key extends `${infer Index extends number}` ? Index : number
  >;
}[number];

interface Ending {
  branch: Branch;
  promise: Promise<unknown>;
  error?: unknown;
}

/** The durable calls that one method of the context makes, one after the other. */
class Sequence {
  readonly calls: Call[] = [];
  /** The contestant to which a race has assigned the method's promise. */
  branch: Branch | undefined;
}

type Source = Call | Contest | Sequence | undefined;

/** @internal */
export class Races {
  /** The call or race behind each promise that the context has returned. Undefined if the call was refused at once. */
  readonly #sources = new WeakMap<object, Source>();
  readonly #names = new StepNames();

  constructor(private readonly calls: CallTracker) {}

  /** Runs `begin`, and maps the promise that it returns to its durable call, which `ctx.race` can then look up. */
  track<T>(begin: () => Promise<T>): Promise<T> {
    const previous = this.calls.latest;
    const promise = begin();
    this.#sources.set(promise, this.calls.latest === previous ? undefined : this.calls.latest);
    return promise;
  }

  /**
   * Like `track`, for a method that makes several calls. `work` passes each to `next`, which adds it to the race in
   * which the method's promise has been entered, if any.
   */
  trackSequence<T>(work: (next: <R>(begin: () => Promise<R>) => Promise<R>) => Promise<T>): Promise<T> {
    const sequence = new Sequence();
    const promise = work((begin) => {
      const { branch, calls } = sequence;
      if (branch?.hasLost) throw lostRace(calls[0]?.name ?? "");
      const previous = this.calls.latest;
      const begun = begin();
      const { latest } = this.calls;
      if (latest && latest !== previous) {
        calls.push(latest);
        if (branch) this.#adopt(branch, latest);
      }
      return begun;
    });
    this.#sources.set(promise, sequence);
    return promise;
  }

  race(entries: readonly RaceEntry[]): Promise<Winner> {
    const { log } = this.calls.run;
    const contest = new Contest(log.path.mark, log.races);
    const decided = this.#decide(contest, entries);
    this.#sources.set(decided, contest);
    return decided;
  }

  async #decide(contest: Contest, entries: readonly RaceEntry[]): Promise<Winner> {
    const { calls } = this;
    calls.checkOutsideStep("race");
    const isCancellable = (entry: RaceEntry) => typeof entry === "function" || this.#sources.has(entry);
    if (!(entries instanceof Array) || !entries.length || !entries.every(isCancellable))
      throw new TypeError("`race` takes an array of calls such as `ctx.wait(name)`, or of functions that make them");
    calls.hasRaced = true;
    calls.run.awaitsLateBranches = true;
    contest.branch = calls.currentBranch;
    if (contest.branch?.hasLost) return never();
    contest.branch?.onLoss(() => contest.end());
    const endings: Ending[] = [];
    for (const entry of entries) this.#start(contest, entry, endings);
    let ending: Ending | undefined;
    try {
      ending = await this.#awaitWinner(contest, endings);
      if (!contest.isOver) await this.#conclude(contest, ending);
    } finally {
      contest.end(ending?.branch);
    }
    return { index: contest.branches.indexOf(ending.branch), value: await ending.promise };
  }

  #start(contest: Contest, entry: RaceEntry, endings: Ending[]): void {
    const branch = new Branch(this.calls, contest, this.calls.run.late.busy);
    contest.branches.push(branch);
    branch.update();
    if (typeof entry !== "function") this.#adopt(branch, this.#sources.get(entry));
    const promise =
      typeof entry === "function" ? new Promise((resolve) => resolve(runAsContestant(branch, entry))) : entry;
    const end = (error?: unknown) => {
      branch.isDone = true;
      branch.update();
      endings.push({ branch, promise, error });
      contest.changed.notify();
    };
    promise.then(() => end(), end);
  }

  /** Assigns a call or a nested race that has already begun to a contestant of this race. */
  #adopt(branch: Branch, source: Source): void {
    if (!source) return;
    if (source instanceof Sequence) {
      source.branch = branch;
      for (const call of source.calls) this.#adopt(branch, call);
      return;
    }
    const open: ReadonlySet<RacingCall> = this.calls.open;
    const members = source instanceof Contest ? source.branches.flatMap(({ calls }) => [...calls.values()]) : [source];
    for (const call of members) register(call, "removed");
    source.branch = branch;
    for (const call of members) register(call, open.has(call) ? "open" : "ended");
    branch.onLoss(() => {
      if (source instanceof Contest) source.end();
      else this.calls.cancel(source, lostRace(source.name));
    });
  }

  async #awaitWinner(contest: Contest, endings: Ending[]): Promise<Ending> {
    const { run } = this.calls;
    await run.call("race", () => Promise.resolve());
    for (const label of contest.labels) contest.identify(label);
    await contest.changed.until(() => endings.length > 0);
    if (!contest.result && !endings[0]?.branch.calls.size && run.log.races.unclaimed.size) {
      // A race's recorded result is looked up by the durable calls of its contestants. The contestant that finished
      // first made no such call, so give the others time to make theirs.
      await run.call("race", () => run.takeTurn("race", AT_ONCE));
      if (!contest.labels.length) contest.identify(NO_CALLS);
    }
    const find = () => endings.find(({ branch }) => branch === (contest.winner ?? branch));
    for (;;) {
      const ending = find();
      if (ending) return ending;
      await contest.changed.until(() => !!find());
    }
  }

  #conclude(contest: Contest, { branch, error }: Ending): Promise<void> {
    const { calls } = this;
    const { result } = contest;
    const fields = contest.describe(branch);
    if (!result) {
      this.#warnOfConsumedSignals(contest, branch);
      contest.end(branch);
    }
    const conclude = () =>
      calls.unnumbered("race", "race", async (call) => {
        call.endedAt = () => branch.endedAt;
        call.mark = branch.mark ?? contest.mark;
        const end = await (result
          ? this.#awaitLosers(contest, call, result.entries)
          : this.#record(contest, fields, error));
        contest.end(branch);
        await calls.takeTurn(call, end);
      });
    return contest.branch ? runAsContestant(contest.branch, conclude) : conclude();
  }

  #warnOfConsumedSignals(contest: Contest, winner: Branch): void {
    const { log, host, owner } = this.calls.run;
    for (const wait of contest.returnedWaitsOfLosers(winner)) {
      const signal = log.signalTakenBy(wait);
      if (signal === undefined) continue;
      host.warn(
        `task ${owner.id} has consumed a signal ${JSON.stringify(signal)} in a branch that lost a race; ` +
          "race only the wait, and act afterwards",
      );
    }
  }

  async #awaitLosers(contest: Contest, call: Call, entries: number): Promise<Moment> {
    const { run } = this.calls;
    let waitedMs = 0;
    call.turn = [entries, 0, 0];
    for (;;) {
      await run.takeTurn(call.name, call.turn);
      throwIfCancelled(call);
      if (run.hasEnded || !contest.hasLateLoser() || waitedMs >= LATE_LOSER_MS) return call.turn;
      run.owner.allowTime(LATE_POLL_MS);
      waitedMs += await run.poll();
    }
  }

  /** Records the race's result if that is safe, and returns where in the log's order the race has ended. */
  async #record(contest: Contest, fields: object, error: unknown): Promise<Moment> {
    const { calls } = this;
    const { run } = calls;
    const origin = calls.failureBehind(error);
    // If the race failed with an error that is not in the step log, record no result: the next attempt may not get that
    // error.
    if (error && !origin) return AT_ONCE;
    const hasUnused = () => run.log.path.unusedBetween(contest.mark + 1, Infinity);
    if (hasUnused()) await run.takeTurn("race", run.endOfReplay);
    // Step log entries that the replay has skipped show that the code has changed. Do not record the race's result
    // then, because it would outlast a rollback of the code.
    if (hasUnused()) return AT_ONCE;
    run.check();
    if (run.hasEnded) throw new Abandoned();
    const value = encode({ ...fields, failure: origin ? { tag: origin.tag, name: origin.name } : null });
    run.log.races.isComplete = true;
    let name = this.#names.next("race", "race");
    while (run.log.find("race", name)) name = this.#names.next("race", "race");
    await run.writer.record(calls.flagged({ tag: "race", name, value }));
    return run.log.endOf("race", name);
  }
}

function lostRace(name: string): StepRefused {
  return new StepRefused(name, "Invalid", "it has lost a race; make the call again");
}
