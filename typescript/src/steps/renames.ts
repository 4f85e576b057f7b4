// Detects steps that a deploy may have renamed after an interrupted attempt began to run them. It does no I/O.
//
// A worker that dies in a step leaves no record of that step. Each version of the code therefore writes all its step
// names to the step log before it runs one. A version counts as *interrupted* if an attempt ended while it was the last
// to have done so, or if replaying its entries leads straight to an unrecorded step.

export const ENTRY_NAME = "step names";
export const ERROR_MARKER_NAME = "held on error";
/** The placeholder for a part of a step name that is computed at run time. */
export const COMPUTED = "{}";
/**
 * Labels the recorded lists of step names. The Python and TypeScript packages find different names in the same
 * workflow, so each reads only its own lists.
 */
export const LANGUAGE = "typescript";
/** The most former step names that the message about a possible rename lists. More would not fit. */
const SHOWN_MAX = 3;

export interface Code {
  /** The step names in this version of the code, sorted. A name appears once for each call site. */
  names: readonly string[];
  /**
   * The number of the attempt in which this version of the code has run. An operator's retry resets it to 0.
   */
  attempt: number;
}

type Version = Code & { index: number };

/** A delivery that has ended without a record of where it was. */
interface Interruption {
  version: Version;
  /** The index of the next version's list. The delivery has seen no entry from there on. */
  entries: number;
}

export interface Rename {
  reason: string;
  /** The names that the step may have had before a deploy, quoted for a message. */
  old: string;
  /** The index of the step log entry that lists the old code's step names. */
  listedAt: number;
}

type IsRecorded = (name: string) => boolean;

export class Renames {
  running: () => Code = () => ({ names: [], attempt: 1 });
  /** The attempt that has written the last entry of a call, or the last list. */
  #lastAttempt = 0;
  /** The entry that records an error of the handler, unless a call or a list has followed it. */
  #error: { isFinal: boolean; attempt: number } | undefined;
  readonly #interruptions: Interruption[] = [];
  readonly #versions: Version[] = [];
  #latest: Version | undefined;
  #interrupted: Version[] = [];
  /** The recorded versions of the code whose step names differ from those of the running code. */
  readonly #outdated: Version[] = [];

  get arePossible(): boolean {
    return this.#outdated.length > 0;
  }

  /** Adds a list of step names from the log. Call it once for each list, in the order of the log. */
  add(version: Version, followsInterruption: boolean): void {
    this.#interrupted = this.#interruptedBefore(version.attempt, followsInterruption);
    if (this.#latest && this.#mayHaveEndedInStep(version.attempt, followsInterruption))
      this.#interruptions.push({ version: this.#latest, entries: version.index });
    this.noteProgress(version.attempt);
    this.#latest = version;
    this.#versions.push(version);
    if (!this.#isRunning(version)) this.#outdated.push(version);
  }

  /** Notes that an attempt has written an entry of a call, or a list. */
  noteProgress(attempt: number): void {
    this.#lastAttempt = attempt;
    this.#error = undefined;
  }

  /** Reads any log entry, to find those that record an error of the handler. */
  noteIfError(tag: string, name: string, attempt: number): void {
    const isFinal = tag === "failed" && name === "handler";
    if (isFinal || (tag === "again" && name === ERROR_MARKER_NAME)) this.#error = { isFinal, attempt };
  }

  /**
   * Returns whether a delivery of code with other step names may have ended in a step just after the log index
   * `reached`. Earlier deliveries have written `loaded` entries. `results` has the name of each step with a result.
   */
  wasOtherCodeInterrupted(reached: number, loaded: number, wasReachedBefore: boolean, results: string[]): boolean {
    const { names, attempt } = this.running();
    const interruptions = [...this.#interruptions];
    if (this.#latest && this.#mayHaveEndedInStep(attempt, wasReachedBefore))
      interruptions.push({ version: this.#latest, entries: loaded });
    return (
      names.length > 0 &&
      interruptions.some(
        ({ version, entries }) => reached < entries && !this.#isRunning(version) && hasOpenStep(version, results),
      )
    );
  }

  /** Returns whether the code has changed between two log indexes, and has kept all its places with this step name. */
  hasKept(name: string, earlier: number, later: number): boolean {
    const before = this.#versions.findLast(({ index }) => index < earlier);
    const after = this.#versions.findLast(({ index }) => index < later);
    if (!before || !after || before === after) return false;
    const written = before.names.filter((pattern) => pattern === name || (pattern !== COMPUTED && fits(name, pattern)));
    return (
      written.length > 0 && written.every((pattern) => count(after.names, pattern) >= count(before.names, pattern))
    );
  }

  /** Returns whether the source of the running code shows a step that can have this name. */
  hasPlace(name: string): boolean {
    return placesOf(name, this.running().names) > 0;
  }

  /** Returns whether an earlier version had this step name in more or fewer places than the running code has. */
  hasOtherPlaces(name: string): boolean {
    const places = placesOf(name, this.running().names);
    return places > 0 && this.#versions.some(({ names }) => ![0, places].includes(placesOf(name, names)));
  }

  /**
   * Returns whether the running code must record its step names in the step log. A version that was interrupted before
   * does not record them again: each write resets the retry count, so two versions could crash in turns forever.
   */
  needsEntry(): boolean {
    const { names } = this.running();
    return names.length > 0 && ![this.#latest, ...this.#interrupted].some((version) => this.#isRunning(version));
  }

  /**
   * Yields the names that the step `name` may have had in earlier code versions whose attempt was interrupted. A
   * candidate is a step that such a version had instead of `name`, and that the running code lacks.
   */
  to(name: string, isRecorded: IsRecorded, followsInterruption: boolean): Generator<Rename> {
    return this.#since(this.#interruptedBefore(this.running().attempt, followsInterruption), name, isRecorded);
  }

  /**
   * Yields the names that the step `name` may have had in any earlier code version, even one that is not known to have
   * been interrupted. The step log does not show every interruption.
   */
  *unproven(name: string, isRecorded: IsRecorded): Generator<Rename> {
    for (const version of this.#outdated) yield* this.#since([version], name, isRecorded);
  }

  /** Returns whether the delivery before one of this attempt has ended, and not with a recorded error of the handler. */
  #mayHaveEndedInStep(attempt: number, wasReachedBefore: boolean): boolean {
    // A hold uses no attempt, so a later attempt shows that a recheck has crashed. A retry's copy has the attempt 0.
    if (this.#error && (this.#error.isFinal || Math.max(this.#error.attempt, 1) === attempt)) return false;
    return wasReachedBefore || this.#hasEndedBefore(attempt);
  }

  /** Returns whether an attempt has ended, or an operator has retried the task, since the last entry. */
  #hasEndedBefore(attempt: number): boolean {
    return this.#lastAttempt !== attempt || this.#latest?.attempt === 0;
  }

  #isRunning(version: Version | undefined): boolean {
    return version?.names.join("\n") === this.running().names.join("\n");
  }

  *#since(versions: Version[], name: string, isRecorded: IsRecorded): Generator<Rename> {
    const own = this.running().names;
    const [written] = own.includes(name)
      ? [name]
      : own.filter((pattern) => fits(name, pattern)).sort((a, b) => b.length - a.length);
    if (written === undefined) return;
    for (const { names, index } of versions) {
      // Stop at the first code version that already has this step name. A later version that renamed the step could not
      // have run it, because this same check would have blocked it.
      if (Math.max(count(names, written), count(names, name)) >= count(own, written)) return;
      const gone = [...new Set(names)]
        .filter((old) => count(names, old) > count(own, old))
        // Skip a removed step that is recorded in the step log, because path.ts already detects that divergence.
        .filter((old) => own.includes(old) || !isRecorded(old));
      if (!gone.length) continue;
      const shown = written === COMPUTED ? name : written;
      const old = `\`${gone.slice(0, SHOWN_MAX).join("` or `")}\``;
      yield {
        reason: `would run \`${shown}\`, but an interrupted attempt may have run it as ${old}`,
        old,
        listedAt: index,
      };
    }
  }

  #interruptedBefore(attempt: number, followsInterruption: boolean): Version[] {
    const latest = this.#latest;
    return latest && (followsInterruption || latest.attempt !== attempt || !attempt)
      ? [...this.#interrupted, latest]
      : this.#interrupted;
  }
}

/** Returns whether a version of the code has a step that may still lack its result. */
function hasOpenStep({ names }: Version, results: string[]): boolean {
  return names.some((name) => name.includes(COMPUTED) || count(results, name) < count(names, name));
}

function placesOf(name: string, names: readonly string[]): number {
  return names.filter((pattern) => pattern === name || fits(name, pattern)).length;
}

function count(names: readonly string[], name: string): number {
  return names.filter((other) => other === name).length;
}

function fits(name: string, pattern: string): boolean {
  const [first = "", ...others] = pattern.split(COMPUTED);
  const last = others.pop();
  if (last === undefined || !name.startsWith(first)) return false;
  let rest = name.slice(first.length);
  for (const part of others) {
    if (!rest.includes(part)) return false;
    rest = rest.slice(rest.indexOf(part) + part.length);
  }
  return rest.endsWith(last);
}
