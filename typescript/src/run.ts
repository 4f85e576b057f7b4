// Runs workers until the process gets a signal.

import { Client } from "./client.js";
import type { Watchdog } from "./processes/watchdog.js";
import type { Duration } from "./values/duration.js";
import { checkNames, type Optional } from "./values/options.js";
import { flushReports } from "./workers/call.js";
import type { Workers, Working } from "./workers/group.js";

export const SIGNALS = ["SIGINT", "SIGTERM"] as const;
/** The same signal within this time counts once: under `npx`, a Ctrl-C can come from both the terminal and npm. */
const REPEAT_MS = 250;

/**
 * Runs workers until Ctrl-C or SIGTERM, and closes the client. A second signal ends the grace period.
 * If a handler still blocks the event loop a few seconds after that period, it ends the process.
 */
export async function run(
  workers: Workers,
  options: Optional<{ client: Client; grace: Duration }> = {},
): Promise<void> {
  checkNames(options, ["client", "grace"]);
  const client = options.client ?? new Client();
  const working = client.prepareWorkers(workers, options.grace);
  // The module is loaded late, because a runtime that only submits tasks may have no threads.
  const watchdog = import("./processes/watchdog.js").then(({ watchProgram }) => watchProgram(working, client.backend));
  await runUntilSignal(
    client,
    working,
    watchdog.catch(() => undefined),
  );
}

/** @internal Does the work of `run`, with a watchdog that may still be starting. */
export async function runUntilSignal(
  client: Client,
  working: Working,
  starting: Watchdog | Promise<Watchdog | undefined>,
): Promise<void> {
  const { logger } = client.backend.transport;
  let watchdog: Watchdog | undefined;
  let first: { signal: string; at: number } | undefined;
  const stop = (signal: string) => {
    first ??= { signal, at: performance.now() };
    const isFirst = signal === first.signal && performance.now() - first.at < REPEAT_MS;
    watchdog?.onSignal(isFirst);
    void (isFirst ? working.close() : working.interrupt());
  };
  for (const signal of SIGNALS) process.on(signal, stop);
  try {
    watchdog = await starting;
    await working.start();
    await working.ended;
  } finally {
    watchdog?.onStopped();
    for (const signal of SIGNALS) process.off(signal, stop);
    await client.close();
    await flushReports(logger);
  }
}
