// Tells whether a run has got further than the deliveries before it could. It does no I/O.
//
// A delivery does not park before a step that can run. If recorded entries alone lead to a new step, an earlier
// delivery has therefore been interrupted there, even if that has used no attempt.

export class Frontier {
  /** The number of the workers' entries that earlier deliveries have recorded. */
  loaded = 0;
  #isPassed = false;

  /** Whether an earlier delivery has had all that this run has got so far. */
  get wasReachedBefore(): boolean {
    return this.loaded > 0 && !this.#isPassed;
  }

  /** Takes the `Moment` at which a call has ended. A sleep or a join can end after the last entry. */
  returned([entries, at]: readonly [entries: number, at: number, position: number]): void {
    this.#isPassed ||= entries > this.loaded || (entries === this.loaded && at > 0);
  }

  /** Notes that the handler has looked at the end of a park, which has no entry. */
  answered(): void {
    this.#isPassed = true;
  }
}
