// The main thread's side of the watchdog, a thread that forces the exit if a shutdown hangs, as on a blocked event
// loop.

import { isMainThread } from "node:worker_threads";
import type { Backend } from "../messaging/backend.js";
import { processHeader } from "../transport/identity.js";
import type { Route } from "../transport/transport.js";
import type { Working } from "../workers/group.js";
import type { Source } from "../workers/puller.js";
import type { LeaseChange } from "../workers/settler.js";
import type { Command } from "./command.js";
import { followFileJobs } from "./exit.js";
import type { Launcher } from "./launch.js";
import { findSignalPipes, isOfEventLoop, type SignalPipe } from "./signal-pipes.js";
import { startThread } from "./thread.js";

export const TICK_MS = 250;

export interface Watched {
  /** The command line of `danube-tasks`. Undefined if the application calls `run` itself. */
  command: Command | undefined;
  launcher: Launcher | undefined;
  signalPipes: SignalPipe[];
}

export interface WatchdogData extends Watched {
  sources: Source[];
  graceMs: number;
  route: Route | undefined;
  /** A counter that the main thread increments as long as its event loop is not blocked. */
  heartbeat: Int32Array;
  /** The header that identifies this process, so that the broker attributes the watchdog's requests to it. */
  identity: Record<string, string>;
}

/** A message between the main thread and the watchdog thread: a shutdown has begun, or its grace period is over. */
export interface Stop {
  hasGrace: boolean;
}

export type ToWatchdog = Stop | LeaseChange | { token: string };

export interface Watchdog {
  onSignal(hasGrace: boolean): void;
  onStopped(): void;
}

/**
 * Starts the watchdog for an application that calls `run`. Does nothing outside the main thread, which alone receives
 * signals.
 */
export function watchProgram(working: Working, backend: Backend): Watchdog | undefined {
  if (!isMainThread) return undefined;
  const signalPipes = findSignalPipes().filter(isOfEventLoop);
  return startWatchdog({ command: undefined, launcher: undefined, signalPipes }, working, backend);
}

export function startWatchdog(watched: Watched, working: Working, { transport, settler }: Backend): Watchdog {
  followFileJobs();
  const heartbeat = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  const beating = setInterval(() => Atomics.add(heartbeat, 0, 1), TICK_MS).unref();
  const { sources, graceMs } = working;
  const identity = processHeader("/v1/settle");
  const data: WatchdogData = { ...watched, sources, graceMs, route: transport.route, heartbeat, identity };
  const thread = startThread("watchdog-thread.js", data, transport.logger);
  thread?.on("message", ({ hasGrace }: Stop) => void (hasGrace ? working.close() : working.interrupt())).unref();
  const send = (message: ToWatchdog) => thread?.postMessage(message);
  settler.onLease = send;
  let lastToken: string | undefined;
  transport.onToken = (token) => {
    if (token !== lastToken) send({ token });
    lastToken = token;
  };
  return {
    onSignal: (hasGrace) => send({ hasGrace }),
    onStopped: () => {
      // The `danube-tasks` command is watched until it exits. An application continues after `run`, so its watchdog
      // stops.
      if (watched.command) return;
      clearInterval(beating);
      void thread?.terminate();
    },
  };
}
