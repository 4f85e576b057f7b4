// The command `danube-tasks check`.
//
// Invariant: the command exits with 0 only if it has replayed every unfinished task with a step log, and has found no
// problem.

import { DanubeError } from "../errors.js";
import { type CheckLimits, clientOf, type Command, loggerOf } from "../processes/command.js";
import { loadWorkers } from "../processes/load.js";
import { after, Deferred } from "../transport/async.js";
import type { Transport } from "../transport/transport.js";
import type { Worker } from "../worker.js";
import { Working } from "../workers/group.js";
import type { Deploy } from "./deploy.js";
import { replay } from "./dry-run.js";
import { type Finding, Report, summary } from "./report.js";
import { batches, NewQueue } from "./unfinished.js";
import { failIfBlocked, failOnEarlyExit } from "./watchdog.js";

const NOTICE = "No step runs, and ctx sends nothing. All other code of the modules, middleware and handlers does run.";
const HANGING: Finding[] = [{ kind: "unchecked", reason: "the replay has not ended within --timeout" }];

/** Checks each worker against its unfinished tasks, prints the reports, and returns the exit code. */
export async function runCheck(command: Command, limits: CheckLimits): Promise<number> {
  let hasPassed = false;
  failOnEarlyExit(() => hasPassed);
  await print(NOTICE);
  Working.refusal = "a module starts workers during the check; export them from a module that does not";
  const workers = await loadWorkers(command.targets);
  const logger = loggerOf(command);
  const { transport } = clientOf(command, logger).backend;
  failIfBlocked(limits.timeoutMs, logger);
  const deploy: Deploy = { topics: workers.map(({ topic }) => topic), failsOnSkipped: limits.failsOnSkipped };
  const reports: Report[] = [];
  for (const worker of workers.sort((a, b) => (a.name < b.name ? -1 : 1))) {
    const report = new Report(worker.topic, worker.name);
    try {
      await check(transport, worker, deploy, report, limits);
    } catch (error) {
      if (error instanceof NewQueue) report.isNew = true;
      else if (error instanceof DanubeError) report.gap = error.message;
      else throw error;
    }
    await print(report.text());
    reports.push(report);
  }
  await print(summary(reports));
  hasPassed = reports.every((report) => report.hasPassed);
  return hasPassed ? 0 : 1;
}

async function check(
  transport: Transport,
  worker: Worker,
  deploy: Deploy,
  report: Report,
  limits: CheckLimits,
): Promise<void> {
  for await (const batch of batches(transport, worker, limits.concurrency)) {
    const timeout = new Deferred<Finding[]>();
    const cancelTimer = after(limits.timeoutMs, () => timeout.resolve(HANGING));
    const replays = batch.map(async (task) => {
      const findings = await Promise.race([replay(worker, task, transport.readInteger, deploy), timeout.promise]);
      return { id: task.id, findings };
    });
    for (const { id, findings } of await Promise.all(replays).finally(cancelTimer)) report.add(id, findings);
    if (timeout.isDone) {
      // Stop here, because each further replay that hangs could cost the whole timeout, and would stay in memory.
      report.gap = "stopped at a replay that has not ended";
      return;
    }
  }
}

/** Waits until the text is written, since an exit would drop what a pipe has not taken yet. */
function print(text: string): Promise<void> {
  return new Promise((resolve) => process.stdout.write(`${text}\n`, () => resolve()));
}
