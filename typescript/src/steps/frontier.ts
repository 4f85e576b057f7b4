// Tracks whether a handler has advanced beyond the point that earlier deliveries of its task could reach. It does no
// I/O.
//
// A task never parks while a step is ready to run. So if replay alone leads to an unrecorded step, an earlier delivery
// was interrupted at that step, even if the attempt count does not show it.

export class Frontier {
  /** The number of step log entries that workers have written in earlier deliveries. */
  loaded = 0;
  /** How many of the `loaded` entries the broker has written, such as inherited deferred tasks and used keys. */
  inherited = 0;
  #isPassed = false;

  /**
   * Whether an earlier delivery of the task could have reached this point, because the handler has received no new
   * result yet.
   */
  get wasReachedBefore(): boolean {
    return this.loaded > this.inherited && !this.#isPassed;
  }

  /**
   * Notes the step log position at which a durable call has completed. For a sleep or a join, that can be after the
   * last entry.
   */
  returned([entries, at]: readonly [entries: number, at: number, position: number]): void {
    this.#isPassed ||= entries > this.loaded || (entries === this.loaded && at > 0);
  }

  /** Notes that the handler has read the answer to a `ctx.park`, which has no log entry. */
  answered(): void {
    this.#isPassed = true;
  }
}
