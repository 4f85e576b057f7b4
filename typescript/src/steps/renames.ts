// Decides whether a new step may be one that a lost attempt began under another name. It does no I/O.
//
// A worker that dies in a step leaves no record of it. The step log therefore lists the step names of each version of
// the code, before that version runs a step. A version is *interrupted* if an attempt has ended while its list was the
// latest, or if replaying its entries leads straight to an unrecorded step.

export const ENTRY_NAME = "step names";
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
   * The attempt in which this version of the code has run. It is 0 after an operator's retry, which does not keep it.
   */
  attempt: number;
}

type Version = Code & { index: number };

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
    this.#latest = version;
    if (!this.#isRunning(version)) this.#outdated.push(version);
  }

  /**
   * Returns whether the running code must record its step names in the step log. Doing so resets the task's retry
   * count, so two code versions that crash alternately must not do it each time.
   */
  needsEntry(): boolean {
    const { names } = this.running();
    return names.length > 0 && ![this.#latest, ...this.#interrupted].some((version) => this.#isRunning(version));
  }

  /**
   * Yields a possible rename to the step `name` for each interrupted version of the code that lacks this name, and has
   * one that the running code has lost.
   */
  to(name: string, isRecorded: IsRecorded, followsInterruption: boolean): Generator<Rename> {
    return this.#since(this.#interruptedBefore(this.running().attempt, followsInterruption), name, isRecorded);
  }

  /**
   * Yields the possible renames to the step `name` from every outdated version of the code, because the log does not
   * show every interruption.
   */
  *unproven(name: string, isRecorded: IsRecorded): Generator<Rename> {
    for (const version of this.#outdated) yield* this.#since([version], name, isRecorded);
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
      // Stop at the first code version that has this step. The divergence check has kept any later version from running
      // it under a different name.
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
