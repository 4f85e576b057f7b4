#!/usr/bin/env node
// The `danube-tasks` command.

import { runCheck } from "./check/command.js";
import { DanubeError } from "./errors.js";
import { checkUsage, clientOf, type Command, HELP, loggerOf, parseCommand, UsageError } from "./processes/command.js";
import { runExitHooks } from "./processes/exit-hooks.js";
import { exitProcess, followFileJobs } from "./processes/exit.js";
import { escapeFatalErrors } from "./processes/fatal.js";
import { currentLaunch, findLauncher, isReloaded } from "./processes/launch.js";
import { loadWorkers } from "./processes/load.js";
import { escapeWarnings } from "./processes/node-warnings.js";
import { Pool } from "./processes/pool.js";
import { runAndReload } from "./processes/reload.js";
import { findSignalPipes } from "./processes/signal-pipes.js";
import { startWatchdog } from "./processes/watchdog.js";
import { runUntilSignal, SIGNALS } from "./run.js";
import { VERSION } from "./transport/identity.js";
import { millis } from "./values/duration.js";
import { escapeLines } from "./values/escaping.js";
import { worker, type Worker } from "./worker.js";
import { Working } from "./workers/group.js";

async function work(command: Command): Promise<void> {
  // Inspect the process before importing the application's modules, which may change its environment or open pipes.
  const launcher = findLauncher();
  const launch = currentLaunch();
  const signalPipes = findSignalPipes();

  // The first process of a container would lose a signal that has no listener.
  const exitEarly = () => process.exit(0);
  if (process.pid === 1) for (const signal of SIGNALS) process.on(signal, exitEarly);

  const { concurrency } = command;
  let workers = await loadWorkers(command.targets);
  if (concurrency !== undefined) {
    const override = (each: Worker) => worker(each.topic, { ...each.options, concurrency }, each);
    workers = checkUsage(() => workers.map(override));
  }
  const logger = loggerOf(command);
  const client = clientOf(command, logger);
  const pool = command.pool && new Pool(command.pool, launch, workers, logger, millis(command.grace));
  const working = new Working(client, client.backend, workers, command.grace, pool);
  const watchdog = startWatchdog({ command, launcher, signalPipes }, working, client.backend);
  const running = runUntilSignal(client, working, watchdog);
  for (const signal of SIGNALS) process.off(signal, exitEarly);
  await running.catch(reportError);
  for (const signal of SIGNALS) process.on(signal, () => void working.interrupt());
  await runExitHooks(logger, () => working.hasGrace);
}

/** Sets the exit code. An unexpected error is thrown again, so that Node.js prints its stack. */
function reportError(error: unknown): void {
  if (!(error instanceof UsageError || error instanceof DanubeError)) throw error;
  console.error(`error: ${escapeLines(error.message)}`);
  process.exitCode = error instanceof UsageError ? 2 : 1;
}

async function main(): Promise<void> {
  const command = parseCommand(process.argv.slice(2));
  if (command === "help") console.log(HELP);
  else if (command === "version") console.log(`danube-tasks ${VERSION}`);
  else if (command.check) process.exitCode = await runCheck(command, command.check);
  else if (command.reloads && !isReloaded) await runAndReload(command);
  else await work(command);
}

escapeFatalErrors();
escapeWarnings();
followFileJobs();
await main().catch(reportError);
// A handler that ignores its signal, or a module's connection pool, would keep the process alive.
await exitProcess();
