// The main thread's side of the watchdog, which ends a shutdown that the event loop cannot end.

import { isMainThread } from "node:worker_threads";
import type { Backend } from "../messaging/backend.js";
import { processHeader } from "../transport/identity.js";
import type { Route } from "../transport/transport.js";
import type { Working } from "../workers/group.js";
import type { Source } from "../workers/puller.js";
import type { LeaseChange } from "../workers/settler.js";
import type { Command } from "./command.js";
import type { Launcher } from "./launch.js";
import { findSignalPipes, isOfEventLoop, type SignalPipe } from "./signal-pipes.js";
import { startThread } from "./thread.js";

export const TICK_MS = 250;

export interface Watched {
  /** Absent under `run`. */
  command: Command | undefined;
  launcher: Launcher | undefined;
  signalPipes: SignalPipe[];
}

export interface WatchdogData extends Watched {
  sources: Source[];
  graceMs: number;
  route: Route | undefined;
  /** Counts up while the main event loop turns. */
  heartbeat: Int32Array;
  /** The header without which the broker does not take the thread for the same process. */
  identity: Record<string, string>;
}

/** Either thread tells the other that a shutdown has begun, or that its grace period is over. */
export interface Stop {
  hasGrace: boolean;
}

export type ToWatchdog = Stop | LeaseChange | { token: string };

export interface Watchdog {
  onSignal(hasGrace: boolean): void;
  onStopped(): void;
}

/** Starts the watchdog of `run`. Only the main thread receives signals. */
export function watchProgram(working: Working, backend: Backend): Watchdog | undefined {
  if (!isMainThread) return undefined;
  const signalPipes = findSignalPipes().filter(isOfEventLoop);
  return startWatchdog({ command: undefined, launcher: undefined, signalPipes }, working, backend);
}

export function startWatchdog(watched: Watched, working: Working, { transport, settler }: Backend): Watchdog {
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
      // The command is watched until it exits, but a program continues after `run`.
      if (watched.command) return;
      clearInterval(beating);
      void thread?.terminate();
    },
  };
}
