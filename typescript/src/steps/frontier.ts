// Tells whether a run has got further than the deliveries before it could. It does no I/O.
//
// A delivery does not park before a step that can run. If recorded entries alone lead to a new step, an earlier
// delivery has therefore been interrupted there, even if that has used no attempt.

export class Frontier {
  /** The number of step log entries that workers have written in earlier deliveries. */
  loaded = 0;
  #isPassed = false;

  /** Whether every result that this run has received so far was available to an earlier delivery too. */
  get wasReachedBefore(): boolean {
    return this.loaded > 0 && !this.#isPassed;
  }

  /** Notes where in the log's order a returning call has ended. A sleep or a join can end after the last entry. */
  returned([entries, at]: readonly [entries: number, at: number, position: number]): void {
    this.#isPassed ||= entries > this.loaded || (entries === this.loaded && at > 0);
  }

  /** Notes that the handler has read the answer to a `ctx.park`, which has no log entry. */
  answered(): void {
    this.#isPassed = true;
  }
}
