// The recorded results of races. A race has no name, so a replay finds its result by the calls of its contestants.
//
// A call's label is its kind and numbered name, after one `>` for each race that lies between it and this one.

/** Stands for the label in a race that has made no durable call. */
export const NO_CALLS = "";

export interface RaceResult {
  /** The number of the workers' entries up to and including its own. */
  entries: number;
  index: number;
  /** The first call of the winner. */
  won: string | undefined;
  /** All calls of the losers. */
  lost: Set<string>;
  /** Those of them that had not returned. */
  cancelled: Set<string>;
}

export class RaceResults {
  /** Whether further entries are this run's own. */
  isComplete = false;
  readonly unclaimed = new Set<RaceResult>();
  readonly #byLabel = new Map<string, RaceResult[]>();

  add(entries: number, { index, won, returned, cancelled }: Record<string, unknown>): void {
    // A worker on the HTTP API may use the same tag in another way.
    if (this.isComplete || !Array.isArray(returned) || !Array.isArray(cancelled)) return;
    const result = {
      entries,
      index: Number(index),
      won: typeof won === "string" ? won : undefined,
      lost: new Set(returned.concat(cancelled).map(String)),
      cancelled: new Set(cancelled.map(String)),
    };
    this.unclaimed.add(result);
    const labels = [...result.lost].concat(result.won ?? []);
    for (const label of labels.length ? labels : [NO_CALLS])
      this.#byLabel.set(label, [...(this.#byLabel.get(label) ?? []), result]);
  }

  claim(label: string): RaceResult | undefined {
    const result = this.#byLabel.get(label)?.find((each) => this.unclaimed.has(each));
    if (result) this.unclaimed.delete(result);
    return result;
  }
}
