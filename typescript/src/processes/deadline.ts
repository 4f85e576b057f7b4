// Limits a wait for another process.

import { afterReading } from "../transport/async.js";

/** Returns whether `ending` has resolved in time. */
export function endsWithin(ending: Promise<unknown>, limitMs: number): Promise<boolean> {
  return new Promise((resolve, reject) => {
    const cancelTimer = afterReading(limitMs, () => resolve(false));
    void ending.finally(cancelTimer).then(() => resolve(true), reject);
  });
}
