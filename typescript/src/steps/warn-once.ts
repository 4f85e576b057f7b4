// Logs a warning about a handler's code once in a process, because every task would repeat it.

import type { StepHost } from "./store.js";

const WARNED_MAX = 256;
const warned = new Set<string>();

export function warnOnce(host: StepHost, warning: string): void {
  if (host.dryRun || host.simulation || warned.has(warning)) return;
  if (warned.size === WARNED_MAX) warned.clear();
  warned.add(warning);
  host.warn(warning);
}
