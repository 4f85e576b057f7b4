// Warns once if all slots of a worker wait for tasks of its own queue, which is a deadlock without another worker.

import { after } from "../transport/async.js";
import type { Log } from "../transport/log.js";
import { baseName, parseTaskId } from "../values/names.js";
import type { Lease } from "./lease.js";

const WARNING_MS = 1_000;

export class OwnWaits {
  readonly #waiting = new Set<Lease>();
  #cancelTimer: (() => void) | undefined;
  #hasWarned = false;

  constructor(
    private readonly slots: number,
    private readonly logger: Log,
  ) {}

  readonly update = (lease: Lease): void => {
    if (!lease.ownWaits) this.remove(lease);
    else if (this.#waiting.add(lease).size >= this.slots && !this.#hasWarned)
      this.#cancelTimer ??= after(WARNING_MS, () => this.#warn(lease));
  };

  remove(lease: Lease): void {
    this.#waiting.delete(lease);
    if (this.#waiting.size >= this.slots) return;
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
  }

  #warn({ message }: Lease): void {
    this.#hasWarned = true;
    const queue = baseName(parseTaskId(message.id).partition);
    this.logger.warn(
      `all ${this.slots} slot(s) of this worker wait for tasks of its own queue ${queue}, which may never start; ` +
        "use ctx.spawn and ctx.join, which free the slot",
    );
  }
}
