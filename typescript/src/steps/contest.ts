// The state of one `ctx.race`: which durable calls its *contestants* (the promises or functions passed to it) have
// made, and which contestants may go on in a replay.

import type { Contestant } from "../current.js";
import { Condition } from "../transport/async.js";
import { type PathCall, unnumbered } from "./path.js";
import type { RaceResult, RaceResults } from "./race-results.js";
import type { Moment } from "./replay.js";

/** A durable call, with the fields that `ctx.race` needs. */
export interface RacingCall extends PathCall {
  /** Identifies the call in a race's recorded result. Absent if the call's result does not matter to a race. */
  label?: string;
  /** The contestant that has made this call, in the innermost enclosing `ctx.race`. */
  branch?: Branch | undefined;
  /**
   * Returns the time of the event that completes this durable call, such as a signal's arrival. `ctx.wait` writes its
   * step log entry only later.
   */
  endedAt?: () => Moment | undefined;
  turn?: Moment;
}

export class Branch implements Contestant {
  hasLost = false;
  isDone = false;
  endedAt: Moment = [0, 0, 0];
  /** The replay position (`Path.mark`) after the contestant's most recently returned call. */
  mark: number | undefined;
  /** The durable calls that this contestant has made, by label. */
  readonly calls = new Map<string, RacingCall>();
  readonly open = new Set<RacingCall>();
  readonly #listeners: (() => void)[] = [];

  constructor(
    readonly owner: object,
    readonly contest: Contest,
    private readonly busy: Set<object>,
  ) {}

  get isBetweenCalls(): boolean {
    return !(this.open.size || this.isDone || this.contest.isOver);
  }

  /**
   * Keeps this race contestant in `busy` while it is between durable calls, so that the workflow waits for it. Call it
   * after each change of `isBetweenCalls`.
   */
  update(): void {
    if (this.isBetweenCalls) this.busy.add(this);
    else this.busy.delete(this);
  }

  onLoss(listener: () => void): void {
    if (this.hasLost) listener();
    else this.#listeners.push(listener);
  }

  lose(): void {
    this.hasLost = true;
    for (const listener of this.#listeners.splice(0)) listener();
  }
}

export class Contest {
  readonly branches: Branch[] = [];
  readonly changed = new Condition();
  /** For a nested race, the contestant of the enclosing race in which it runs. */
  branch: Branch | undefined;
  result: RaceResult | undefined;
  /** The contestant that has won according to the recorded `result`. */
  winner: Branch | undefined;
  isOver = false;

  constructor(
    readonly mark: number,
    private readonly results: RaceResults,
  ) {}

  get labels(): string[] {
    return this.branches.flatMap(({ calls }) => [...calls.keys()]);
  }

  /**
   * Looks up this race's recorded result by the label of a contestant's call. Ignores a result whose winner a deploy
   * has removed.
   */
  identify(label: string): void {
    if (this.isOver) return;
    const previous = this.winner;
    this.winner = this.result && this.#winnerBy(this.result);
    while (!this.winner && (this.result = this.results.claim(label))) this.winner = this.#winnerBy(this.result);
    if (this.winner !== previous) this.changed.notify();
  }

  /** During a replay, returns the race's recorded result if it says that `branch` lost. */
  lossOf(branch: Branch): RaceResult | undefined {
    return this.isOver || branch === this.winner ? undefined : this.result;
  }

  hasLateLoser(): boolean {
    const made = new Set(this.labels);
    const isMissing = [...(this.result?.lost ?? [])].some((label) => !made.has(label));
    return isMissing && this.branches.some((branch) => branch.isBetweenCalls);
  }

  /** Returns the race's outcome for the step log: the winner, and the losers' returned and cancelled calls. */
  describe(winner: Branch): object {
    const returned: string[] = [];
    const cancelled: string[] = [];
    for (const branch of this.branches.filter((each) => each !== winner)) {
      for (const [label, call] of branch.calls) (branch.open.has(call) ? cancelled : returned).push(label);
    }
    const [won = null] = winner.calls.keys();
    return { index: this.branches.indexOf(winner), won, returned, cancelled };
  }

  /**
   * Yields the `ctx.wait` calls that the race's losers had already completed. Of several waits with one name, only the
   * last counts: a loop that waits again has handled its earlier signals.
   */
  *returnedWaitsOfLosers(winner: Branch): Generator<string> {
    for (const branch of this.branches.filter((each) => each !== winner)) {
      const waits = [...branch.calls.values()].filter(({ kind }) => kind === "wait");
      const latest = new Map(waits.map((call) => [unnumbered(call.name), call]));
      for (const call of latest.values()) if (!branch.open.has(call)) yield call.name;
    }
  }

  /** Cancels all contestants but the winner. */
  end(winner?: Branch): void {
    this.isOver = true;
    for (const branch of this.branches) {
      if (branch !== winner) branch.lose();
      branch.update();
    }
    this.changed.notify();
  }

  /**
   * Finds the recorded winner by its calls rather than its index if possible, because a deploy may have reordered the
   * contestants.
   */
  #winnerBy({ won, index, lost }: RaceResult): Branch | undefined {
    const named = this.branches.find(({ calls }) => won && calls.has(won));
    if (named) return named;
    const candidates = [...this.branches.slice(index, index + 1), ...this.branches];
    return candidates.find(({ calls }) => ![...calls.keys()].some((label) => lost.has(label)));
  }
}

/** Returns the contestants to which a call belongs, from the innermost race outwards, each with its label there. */
export function placesOf(call: RacingCall): { branch: Branch; label: string | undefined }[] {
  const places = [];
  for (let { branch } = call; branch; branch = branch.contest.branch) places.push(branch);
  return places.map((branch, depth) => ({ branch, label: call.label && ">".repeat(depth) + call.label }));
}

/** Updates a durable call's state in each `ctx.race` that encloses it. With `removed`, the races forget the call. */
export function register(call: RacingCall, state: "open" | "ended" | "removed"): void {
  for (const { branch, label } of placesOf(call)) {
    if (state === "open") branch.open.add(call);
    else branch.open.delete(call);
    if (label && state === "removed") branch.calls.delete(label);
    else if (label) branch.calls.set(label, call);
    branch.update();
  }
}

/** Returns the open calls of the other contestants in the races that are undecided. */
export function rivalsOf(call: RacingCall): RacingCall[] {
  return placesOf(call)
    .filter(({ branch }) => !branch.contest.result && !branch.contest.isOver)
    .flatMap(({ branch }) => branch.contest.branches.filter((other) => other !== branch))
    .flatMap(({ open }) => [...open]);
}
