// Decides whether a new step may be one that a lost attempt began under another name. It does no I/O.
//
// A worker that dies in a step leaves no record of it. The log therefore lists the step names of each version of the
// code, before that version runs a step. A version is *interrupted* if an attempt has ended while its list was the latest.

export const ENTRY_NAME = "step names";
/** Stands for a part of a name that only a run can tell. */
export const COMPUTED = "{}";
/** More would not fit into a reason. */
const SHOWN_MAX = 3;

export interface Code {
  /** Sorted, and once for each place that has them. */
  names: readonly string[];
  /** 0 after an operator's retry, which does not keep it. */
  attempt: number;
}

type Version = Code & { index: number };

export class Renames {
  running: () => Code = () => ({ names: [], attempt: 1 });
  #latest: Version | undefined;
  #interrupted: Version[] = [];

  get arePossible(): boolean {
    return !!this.#latest && this.#interruptedBefore(this.running().attempt).length > 0;
  }

  /** Takes each list of the log once, in order. */
  add(version: Version): void {
    this.#interrupted = this.#interruptedBefore(version.attempt);
    this.#latest = version;
  }

  /** An entry renews the retries, so two versions that crash by turns must not write one each time. */
  needsEntry(): boolean {
    const { names } = this.running();
    const isOwn = (version?: Version) => version?.names.join("\n") === names.join("\n");
    return names.length > 0 && ![this.#latest, ...this.#interrupted].some(isOwn);
  }

  /** Yields a reason for each interrupted version that lacks this name, and has one that is gone. */
  *to(name: string, isRecorded: (name: string) => boolean): Generator<{ reason: string; listedAt: number }> {
    const { names: own, attempt } = this.running();
    const [written] = own.includes(name)
      ? [name]
      : own.filter((pattern) => fits(name, pattern)).sort((a, b) => b.length - a.length);
    if (written === undefined) return;
    for (const { names, index } of this.#interruptedBefore(attempt)) {
      // A later version was held before it could run this step under another name.
      if (Math.max(count(names, written), count(names, name)) >= count(own, written)) return;
      const gone = [...new Set(names)]
        .filter((old) => count(names, old) > count(own, old))
        // The other rules hold a task for a recorded step that the code has lost.
        .filter((old) => own.includes(old) || !isRecorded(old));
      if (!gone.length) continue;
      const shown = written === COMPUTED ? name : written;
      const old = gone.slice(0, SHOWN_MAX).join("` or `");
      yield {
        reason: `would run \`${shown}\`, but an interrupted attempt may have run it as \`${old}\``,
        listedAt: index,
      };
    }
  }

  #interruptedBefore(attempt: number): Version[] {
    const latest = this.#latest;
    return latest && (latest.attempt !== attempt || !attempt) ? [...this.#interrupted, latest] : this.#interrupted;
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
