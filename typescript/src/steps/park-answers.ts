// Detects that a workflow may take the answer to one `ctx.park` for that of another. It does no I/O.
//
// The answer has no log entry, and stays until the next park. Code that reads it in a loop therefore gets it in every
// turn.

export type Reading = "resumed" | "answer";

/** How many durable calls a handler has begun, and how many of them were waits, sleeps or questions. */
export interface Progress {
  calls: number;
  waits: number;
}

export class ParkAnswer {
  readonly #firstReadings = new Map<Reading, number>();
  #hasWarned = false;

  /** Notes a reading of a resumed task. Returns a warning that continues `task ID`, at most once. */
  read(reading: Reading, progress: Progress): string | undefined {
    // One answer may well decide on several steps, but `resumed` is read to decide on a park.
    const count = reading === "resumed" ? progress.calls : progress.waits;
    const first = this.#firstReadings.get(reading) ?? count;
    this.#firstReadings.set(reading, first);
    if (first === count || this.#hasWarned) return undefined;
    this.#hasWarned = true;
    return (
      `reads \`ctx.${reading}\` again after a durable call, but it still belongs to the last \`park\`, ` +
      "so one answer may approve several things; use `ctx.ask`"
    );
  }
}
