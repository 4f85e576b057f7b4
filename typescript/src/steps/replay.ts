// Decides from a task's step log what a call returns, or what it waits for. It has no clock and does no I/O.
//
// The tags, names and values of the entries are those of the Python package, so either can continue the other's task.

import type { Indexed, LogEntry, LogPage, NewStep, StepWait } from "../transport/wire.js";
import { decode, JSON_TYPE, textOf } from "../values/codec.js";
import { ACCEPTED_ENTRY_NAME } from "./acceptances.js";
import { CHANGES_ENTRY_NAME, RecordedChanges } from "./lost-changes.js";
import { Deferrals } from "./deferrals.js";
import { reasonOf } from "./park-reasons.js";
import { Path } from "./path.js";
import { isAnswer } from "./questions.js";
import { RaceResults } from "./race-results.js";
import { ENTRY_NAME, LANGUAGE } from "./renames.js";
import { SKIP_ENTRY_NAME, SkippedSignals } from "./skipped-signals.js";
import { startIn, useIn } from "./strict.js";
import { ENTRIES_MAX, LogUsage } from "./usage.js";

export type Tag =
  | "step"
  | "sleep"
  | "timer"
  | "wait"
  | "spawn"
  | "join"
  | "submit"
  | "try"
  | "patch"
  | "defer"
  | "withdraw"
  | "key"
  | "race"
  | "again"
  | "begin"
  | "long";

/** A log entry that a worker has written. One from this run has no timestamp until it is read back. */
export type Recorded = Pick<
  LogEntry,
  "value" | "is_failure" | "count" | "fingerprint" | "is_inserted" | "attempt" | "on" | "withdraws"
> & {
  index: number;
  at?: number;
  position?: number;
};

/** The value of a `wait` entry. Signals of one name are numbered from 1. */
export type WaitEnd = ({ signal: string; number: number } | { timed_out: true }) & { in_race?: true };

/** What a blocked durable call waits for: signals, child tasks or a deadline. */
export interface Need {
  step: string;
  signals?: readonly string[];
  /** For a join, the number of children that have no outcome yet. */
  children?: number;
  deadline?: number | undefined;
  /** Whether a step waits for its next try. */
  isBackoff?: boolean;
}

export type Decision<T> = { value: T; need?: undefined } | { need: Need };

/** A child's place in the log. */
export interface ChildPlace {
  name: string;
  number: number;
}

export const SPAWN_CHILDREN_MAX = 1_000;

/**
 * A sort key for when a durable call ended. It is the number of step log entries that workers had written by then, with
 * a timestamp and a log position to break ties.
 */
export type Moment = readonly [entries: number, at: number, position: number];

export function compareMoments(a: Moment, b: Moment): number {
  return a[0] - b[0] || a[1] - b[1] || a[2] - b[2];
}

/** The longest timeout of one park, because the broker refuses a much longer one. The task parks again for the rest. */
const PARK_MS_MAX = 365 * 86_400_000;

export class StepLog {
  readonly path = new Path();
  readonly deferrals = new Deferrals();
  readonly races = new RaceResults();
  readonly skips = new SkippedSignals();
  readonly inputChanges = new RecordedChanges();
  readonly usage = new LogUsage();
  /** The position of the last entry that was read. */
  seen = 0;
  /** The index of the next entry that a worker writes. Signals and the broker's own entries do not count. */
  nextIndex = 0;
  /** The broker's time at the last read. */
  #now = 0;
  #children = 0;
  #lastStepAttempt: number | undefined;
  readonly #recorded = new Map<string, Recorded>();
  readonly #signals = new Map<string, LogEntry[]>();
  readonly #signalIds = new Set<string>();
  /** For each signal, the `ctx.wait` call that has consumed it most recently. */
  readonly #takers = new Map<string, string>();
  /** For each signal, the `ctx.wait` calls that have recorded it in the step log. */
  readonly #recordedTakers = new Map<string, string[]>();
  readonly #cancelledWaits = new Set<string>();
  readonly #outcomes = new Map<string, LogEntry>();
  /** The timer entries of the `ctx.wait` calls that have failed with a timeout. */
  readonly #expiredTimers = new Map<string, Recorded>();
  /** When each signal and outcome has arrived. */
  readonly #arrivals = new Map<LogEntry, Moment>();
  /** The timestamps of the worker-written entries that were read, by index. They never decrease. */
  readonly #times: number[] = [];

  addPage({ entries, now }: LogPage): void {
    this.#now = Math.max(this.#now, now);
    for (const entry of entries) {
      // Skip entries that were already added, because two reads can overlap.
      if (entry.position <= this.seen) continue;
      this.seen = entry.position;
      if (entry.kind === "signal") this.#addSignal(entry);
      else if (entry.kind === "outcome") this.#addOutcome(entry);
      else if (entry.kind === "step" || entry.kind === "spawn") {
        this.#add(entry.tag ?? "", entry.name, entry as Recorded);
        if (entry.tag === "void") this.path.frontier.inherited++;
        if (entry.tag === "step" || entry.tag === "try") this.#lastStepAttempt = entry.attempt;
        this.#times.push(Math.max(entry.at, this.#times.at(-1) ?? 0));
      }
    }
  }

  /** Adds an entry that the broker has confirmed, unless a read has overtaken the confirmation. */
  addWritten({ index, tag, name, value, is_failure = false, spawn, withdraws, fingerprint }: Indexed<NewStep>): void {
    if (index < this.nextIndex) return;
    const entry = {
      index,
      is_failure,
      ...(value && { value }),
      ...(spawn?.on && { on: spawn.on }),
      ...(spawn?.on && fingerprint && { fingerprint }),
      ...(withdraws && { withdraws }),
    };
    this.#add(tag, name, { ...entry, count: spawn?.messages.length ?? 0 });
  }

  /**
   * Returns whether an attempt has ended since the last recorded step, and so may have run a step without recording it.
   * Parking the task or retrying a step does not end an attempt.
   */
  mayHaveLostStep(attempt: number): boolean {
    return attempt > 1 && attempt !== this.#lastStepAttempt;
  }

  find(tag: Tag, name: string): Recorded | undefined {
    return this.#recorded.get(keyOf(tag, name));
  }

  signal(name: string, number: number): LogEntry | undefined {
    return this.#signals.get(name)?.[number - 1];
  }

  /** Returns the later signals of the same name that no wait has skipped. */
  correctionsOf(name: string, number: number): LogEntry[] {
    const signals = this.#signals.get(name) ?? [];
    return signals.filter((signal, index) => index >= number && !this.skips.has(signal, index + 1));
  }

  signalTakenBy(wait: string): string | undefined {
    return this.#cancelledWaits.has(wait) ? undefined : this.path.takenSignals.get(wait);
  }

  /** Returns an entry's place in the log's order, or the beginning of the log if there is no such entry. */
  endOf(tag: Tag, name: string): Moment {
    return [(this.find(tag, name)?.index ?? -1) + 1, 0, 0];
  }

  /**
   * Returns where in the log's order a sleep ends: before the first entry whose timestamp is at or after its deadline.
   */
  endOfSleep(step: string): Moment {
    return this.#endOfTimer(this.find("sleep", step)) ?? [0, 0, 0];
  }

  /**
   * Returns when a wait's signal came or its time ran out, or undefined if neither has happened. `end` is the wait's
   * result, once it has one.
   */
  endOfWait(step: string, signals: readonly string[], end: WaitEnd | undefined): Moment | undefined {
    const signal = end
      ? "signal" in end && this.signal(end.signal, end.number)
      : this.#nextSignal(step, signals)?.entry;
    if (signal) return this.#arrivals.get(signal);
    const timeout = this.#endOfTimer(this.find("timer", step) ?? (end && this.#expiredTimers.get(step)));
    return this.#hasPassed(timeout?.[1]) ? timeout : undefined;
  }

  /**
   * Returns the point in the step log at which a wait for child tasks (a join) ended. If a child failed, `failed` names
   * the entry that records this.
   */
  endOfJoin(outcomes: readonly LogEntry[], failed: string | undefined): Moment {
    const recorded: Moment = failed === undefined ? [0, 0, 0] : this.endOf("join", failed);
    const ends = outcomes.map((outcome) => this.#arrivals.get(outcome) ?? recorded);
    return ends.reduce((a, b) => (compareMoments(a, b) < 0 ? b : a), recorded);
  }

  /** Returns whether the first `entries` worker-written entries have been read, with all other entries before them. */
  hasRead(entries: number): boolean {
    return entries <= this.#times.length;
  }

  /** Ends a recorded sleep once its time has come. */
  decideSleep(step: string): Decision<undefined> {
    const deadline = this.#deadline("sleep", step);
    return this.#hasPassed(deadline) ? { value: undefined } : { need: { step, deadline } };
  }

  /** Ends the backoff after a step's last recorded try. With `needsReplay`, only a later delivery does. */
  decideBackoff(step: string, needsReplay: boolean): Decision<undefined> {
    const deadline = this.#deadline("try", step);
    return this.#hasPassed(deadline) && !needsReplay
      ? { value: undefined }
      : { need: { step, deadline, isBackoff: true } };
  }

  /** Frees the signal of a cancelled `ctx.wait` for other waits, even if the step log records it as consumed. */
  giveBackSignals(step: string): void {
    this.#cancelledWaits.add(step);
  }

  /**
   * Returns the cancelled `ctx.wait` calls that are recorded as consuming a signal which no other wait has received.
   */
  waitsToUndo(): string[] {
    return [...this.#cancelledWaits].filter((step) => {
      const { signal, number } = fieldsOf(this.find("wait", step) ?? {});
      return typeof signal === "string" && !this.#isReceived(signal, Number(number));
    });
  }

  /** Returns the signals that the handler has not received, in the order of the log and without answers. */
  untakenSignals(): LogEntry[] {
    return [...this.#signals]
      .filter(([name]) => !isAnswer(name))
      .flatMap(([name, all]) => all.filter((_, index) => !this.#isReceived(name, index + 1)))
      .sort((a, b) => a.position - b.position);
  }

  /** Gives a `ctx.wait` call the earliest unconsumed signal, if one arrived before the call's deadline. */
  decideWait(step: string, signals: readonly string[]): Decision<WaitEnd> {
    const deadline = this.#deadline("timer", step);
    const first = this.#nextSignal(step, signals);
    if (first) {
      this.#takers.set(keyOf(first.entry.name, first.number), step);
      return { value: { signal: first.entry.name, number: first.number } };
    }
    return this.#hasPassed(deadline) ? { value: { timed_out: true } } : { need: { step, signals, deadline } };
  }

  /** Returns the children's outcomes, once each has one. */
  decideJoin(children: readonly ChildPlace[]): Decision<LogEntry[]> {
    const keys = children.map(({ name, number }) => keyOf(this.find("spawn", name)?.index, number));
    const missing = keys.map((key) => !this.#outcomes.has(key));
    const first = children[missing.indexOf(true)];
    if (!first) return { value: keys.flatMap((key) => this.#outcomes.get(key) ?? []) };
    const count = new Set(keys.filter((_, index) => missing[index])).size;
    return { need: { step: this.#spawnOf(first.name), children: count } };
  }

  /** Returns an upper bound on the children that still fit into the log. A child takes one entry, and a spawn two. */
  roomForChildren(): number {
    const free = Math.max(0, ENTRIES_MAX - this.nextIndex - this.#children);
    return Math.max(0, free - 2 * Math.ceil(free / (SPAWN_CHILDREN_MAX + 2)));
  }

  /** Returns the parameters of a park that ends as soon as one of the blocked calls may be able to continue. */
  park(needs: readonly Need[]): { reason: string; timeoutMs: number; wait: StepWait } {
    const deadline = least(needs.map((need) => need.deadline));
    return {
      reason: reasonOf(needs, this.path.questions.bySignal),
      timeoutMs: deadline === undefined ? 0 : Math.min(PARK_MS_MAX, Math.max(1, deadline - this.#now)),
      wait: { seen: this.seen, outcomes: least(needs.map(({ children }) => children)) ?? 0 },
    };
  }

  #nextSignal(step: string, signals: readonly string[]): { entry: LogEntry; number: number } | undefined {
    const [first] = signals
      .flatMap((name) => this.#firstFree(name))
      .sort((a, b) => a.entry.position - b.entry.position);
    return first && first.entry.at <= (this.#deadline("timer", step) ?? Infinity) ? first : undefined;
  }

  #endOfTimer(timer: Recorded | undefined): Moment | undefined {
    if (timer?.at === undefined) return undefined;
    const deadline = timer.at + (Number(fieldsOf(timer).ms) || 0);
    let entries = timer.index + 1;
    while ((this.#times[entries] ?? Infinity) < deadline) entries++;
    return [entries, deadline, timer.position ?? 0];
  }

  /**
   * Adds a race's recorded result. Ignores it if the race ended with a failure that an operator's retry has since
   * removed from the step log.
   */
  #addRace(entry: Recorded): void {
    const fields = fieldsOf(entry);
    const { tag, name } = Object(fields.failure) as Record<string, unknown>;
    if (!fields.failure || this.#recorded.has(keyOf(tag, name))) this.races.add(entry.index + 1, fields);
  }

  #addNames(entry: Recorded): void {
    const { renames } = this.path;
    const { names, language, follows_interruption } = fieldsOf(entry);
    if (!Array.isArray(names) || language !== LANGUAGE) return;
    const attempt = entry.position ? (entry.attempt ?? 0) : renames.running().attempt;
    renames.add({ names: names.map(String), index: entry.index, attempt }, follows_interruption === true);
  }

  #addAgain(name: string, entry: Recorded): void {
    if (name === ENTRY_NAME) this.#addNames(entry);
    const fields = fieldsOf(entry);
    if (name === ACCEPTED_ENTRY_NAME) this.path.acceptances.add(fields, entry.index);
    if (fields.used_key === true) {
      const used = { name, index: entry.index, fingerprint: entry.fingerprint ?? "" };
      this.path.strict.addUsedKey(used, useIn(fields, entry.index));
      this.path.frontier.inherited++;
    }
    const start = startIn(fields, entry);
    if (start) this.path.strict.addStart({ name, fingerprint: entry.fingerprint ?? "" }, useIn(fields, entry.index));
    this.path.add(String(fields.tag), name, entry, true, start);
  }

  #addPatch(name: string, { index, value, fingerprint = "" }: Recorded): void {
    this.path.patches.add(name, { index, isTrue: textOf(value ?? {}).trim() === "true", place: fingerprint });
  }

  #add(tag: string, name: string, entry: Recorded): void {
    // A read that began before a write may bring an earlier try of the same step.
    const previous = this.#recorded.get(keyOf(tag, name));
    if (entry.index < (previous?.index ?? 0)) return;
    this.#recorded.set(keyOf(tag, name), entry);
    if (entry.index >= this.nextIndex) {
      this.path.renames.noteIfError(tag, name, entry.attempt ?? 0);
      if (tag === "again" && name === SKIP_ENTRY_NAME) this.skips.add(fieldsOf(entry));
      else if (tag === "again" && name === CHANGES_ENTRY_NAME) this.inputChanges.add(fieldsOf(entry));
      else if (tag === "again") this.#addAgain(name, entry);
      else if (tag === "race") this.#addRace(entry);
      else if (tag === "patch") this.#addPatch(name, entry);
      else this.path.add(tag, name, entry, false);
      if (tag === "step") this.path.questions.add({ tag, name, index: entry.index, value: entry.value });
      if (tag !== "defer") this.#children += entry.count ?? 0;
      if (entry.on ?? entry.withdraws) this.deferrals.add({ ...entry, tag, name });
      const content = entry.withdraws ? { text: entry.withdraws.join(""), content_type: "" } : entry.value;
      this.usage.addRecorded(tag === "spawn" ? (entry.count ?? 0) : 0, content);
      this.nextIndex = entry.index + 1;
    }
    if (tag === "timer" && fieldsOf(entry).expired) {
      this.#recorded.delete(keyOf("timer", name));
      if (previous) this.#expiredTimers.set(name, previous);
    }
    if (tag !== "wait" || this.#cancelledWaits.has(name)) return;
    const end = fieldsOf(entry);
    const signal = keyOf(end.signal, end.number);
    this.#takers.set(signal, name);
    if (typeof end.signal === "string") this.path.takenSignals.set(name, end.signal);
    if (!previous) this.#recordedTakers.set(signal, [...(this.#recordedTakers.get(signal) ?? []), name]);
  }

  #addOutcome(entry: LogEntry): void {
    this.usage.addOutcome(entry.value);
    this.#outcomes.set(keyOf(entry.index, entry.child), entry);
    this.#arrivals.set(entry, [this.#times.length, entry.at, entry.position]);
  }

  #addSignal(entry: LogEntry): void {
    this.usage.addSignal(entry.value);
    if (entry.tag === "accept") this.path.addAcceptance(textOf(entry.value ?? {}), this.#times.length);
    // A signal with a tag comes from the broker, and is not for the handler.
    if (entry.tag) return;
    const key = keyOf(entry.name, entry.id);
    if (entry.id && this.#signalIds.has(key)) return;
    this.#signalIds.add(key);
    this.#arrivals.set(entry, [this.#times.length, entry.at, entry.position]);
    const earlier = this.#signals.get(entry.name);
    if (earlier) earlier.push(entry);
    else this.#signals.set(entry.name, [entry]);
  }

  /**
   * Returns the name of the spawn to which a step log entry belongs. The further entries of a large fan-out have a
   * suffix such as `/2`.
   */
  #spawnOf(entry: string): string {
    const name = entry.replace(/\/\d+$/, "");
    return this.find("spawn", name) ? name : entry;
  }

  #isTaken(name: string, number: number): boolean {
    const taker = this.#takers.get(keyOf(name, number));
    return taker !== undefined && !this.#cancelledWaits.has(taker);
  }

  /** Returns whether a recorded wait has received the signal. Unlike `#isTaken`, it is false for a skipped signal. */
  #isReceived(name: string, number: number): boolean {
    return this.#recordedTakers.get(keyOf(name, number))?.some((step) => !this.#cancelledWaits.has(step)) ?? false;
  }

  #firstFree(name: string): { entry: LogEntry; number: number }[] {
    let number = 1;
    while (this.#isTaken(name, number)) number++;
    const entry = this.signal(name, number);
    return entry ? [{ entry, number }] : [];
  }

  /**
   * Returns a timer's deadline, or undefined until the timer's log entry is read back with the broker's timestamp.
   * Until then, every entry that has been read is older than the timer.
   */
  #deadline(tag: "sleep" | "timer" | "try", step: string): number | undefined {
    const entry = this.find(tag, step);
    return entry?.at === undefined ? undefined : entry.at + (Number(fieldsOf(entry).ms) || 0);
  }

  #hasPassed(deadline: number | undefined): boolean {
    return deadline !== undefined && deadline <= this.#now;
  }
}

/** Numbers the uses of each name in one run of a handler. */
export class StepNames {
  readonly #uses = new Map<string, number>();
  /** Each call's tag and numbered name, such as `step "plan"`. */
  readonly taken = new Set<string>();

  next(tag: Tag, name: string): string {
    for (let use = (this.#uses.get(keyOf(tag, name)) ?? 0) + 1; ; use++) {
      const numbered = use === 1 ? name : `${name}#${use}`;
      const call = `${tag} ${JSON.stringify(numbered)}`;
      if (this.taken.has(call)) continue;
      this.taken.add(call);
      this.#uses.set(keyOf(tag, name), use);
      return numbered;
    }
  }

  /** Frees the numbered name, such as `fetch#2`, that `next` has last returned for `name`. */
  takeBack(tag: Tag, name: string, numbered: string): void {
    this.taken.delete(`${tag} ${JSON.stringify(numbered)}`);
    this.#uses.set(keyOf(tag, name), (this.#uses.get(keyOf(tag, name)) ?? 1) - 1);
  }
}

/** Parses the JSON fields of an entry that this or the Python package has recorded for its own use, such as a timer. */
export function fieldsOf({ value }: Pick<Recorded, "value">): Record<string, unknown> {
  try {
    return Object(value && decode(value, JSON_TYPE, Number)) as Record<string, unknown>;
  } catch {
    // The value is not JSON: a worker on the HTTP API may use the entry's tag in its own way.
    return {};
  }
}

function least(numbers: (number | undefined)[]): number | undefined {
  const given = numbers.filter((number) => number !== undefined);
  return given.length ? given.reduce((a, b) => Math.min(a, b)) : undefined;
}

function keyOf(first: unknown, second: unknown): string {
  return JSON.stringify([first, second]);
}
