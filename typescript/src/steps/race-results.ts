// The recorded results of races. A race has no name, so a replay finds its result by the calls of its contestants.
//
// A call's *label* in a race is its kind and numbered name, after one `>` for each nested race that contains the call.

/** The lookup key of a race whose contestants have made no durable call. */
export const NO_CALLS = "";

export interface RaceResult {
  /** The number of worker-written log entries up to and including the race's own. */
  entries: number;
  index: number;
  /** The label of the first durable call that the race's winner has made. */
  won: string | undefined;
  /** The labels of all durable calls that the race's losers have made. */
  lost: Set<string>;
  /** The losers' calls that had not returned when the race ended. */
  cancelled: Set<string>;
}

export class RaceResults {
  /**
   * Whether all race results of earlier deliveries have been read. Any further ones come from this run, and are
   * ignored.
   */
  isComplete = false;
  readonly unclaimed = new Set<RaceResult>();
  readonly #byLabel = new Map<string, RaceResult[]>();

  add(entries: number, { index, won, returned, cancelled }: Record<string, unknown>): void {
    // Ignore an entry of another form: a worker on the HTTP API may use the tag `race` in its own way.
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
