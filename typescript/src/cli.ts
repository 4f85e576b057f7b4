#!/usr/bin/env node
// The `danube-tasks` command.

import { readFileSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { Client } from "./client.js";
import { millis } from "./duration.js";
import { asError, DanubeError } from "./errors.js";
import { run } from "./run.js";
import type { Logger } from "./transport.js";
import { isWorker, worker, type Worker } from "./worker.js";

const HELP = `Usage: danube-tasks worker [OPTIONS] FILE...

Runs the workers that the modules export. FILE may lack its extension, or name a package. tasks:send selects one.

      --url ADDRESS      the brokers' HTTP addresses, with commas (default: $DANUBE_HTTP_ADDR, or 127.0.0.1:8080)
      --endpoint ADDRESS the same as --url
      --token-file FILE  a file with the token, which may be replaced (default: $DANUBE_TOKEN)
      --ca FILE          the certificate of the brokers' authority (default: $DANUBE_CA)
  -c, --concurrency N    override the concurrency of each worker
      --grace DURATION   how long a shutdown waits for running tasks (default: 10s)
  -l, --log-level LEVEL  info (default), warning or error

On Ctrl-C or SIGTERM, no new task starts, and running tasks have --grace to finish. The rest return to the
queue without using an attempt. A second Ctrl-C ends the wait.`;
const EXTENSIONS = ["", ".js", ".mjs", ".cjs", ".ts", ".mts", ".cts"];
const LEVELS = ["debug", "info", "warning", "error"];
const FLAGS = {
  url: { type: "string" },
  endpoint: { type: "string" },
  "token-file": { type: "string" },
  ca: { type: "string" },
  concurrency: { type: "string", short: "c" },
  grace: { type: "string", default: "10s" },
  "log-level": { type: "string", short: "l", default: "info" },
  help: { type: "boolean", short: "h" },
} as const;

/** An error that is reported without a stack trace. */
class UsageError extends Error {}

function checkUsage<T>(parse: () => T): T {
  try {
    return parse();
  } catch (error) {
    throw new UsageError(asError(error).message);
  }
}

function loggerAt(lowest: string): Logger {
  const shown = LEVELS.findIndex((level) => level.startsWith(lowest.toLowerCase()));
  if (shown < 0) throw new UsageError(`"${lowest}" is not a log level; there are info, warning and error`);
  const at = (level: string) => (message: string) => {
    if (LEVELS.indexOf(level) >= shown) console.error(`${new Date().toISOString()} ${level.toUpperCase()} ${message}`);
  };
  return { info: at("info"), warn: at("warning"), error: at("error") };
}

/** Finds a file, whose extension may be left out, or an installed package. */
function locate(name: string): string {
  const file = EXTENSIONS.map((extension) => name + extension).find((path) =>
    statSync(path, { throwIfNoEntry: false })?.isFile(),
  );
  try {
    return file ?? createRequire(resolve("index.js")).resolve(name);
  } catch {
    throw new UsageError(`there is no file ${name}, and no such package`);
  }
}

async function load(target: string): Promise<Worker[]> {
  const [, file = target, selected] = /^(.+):([\w$]+)$/.exec(target) ?? [];
  const module = (await import(pathToFileURL(locate(file)).href).catch((error: unknown) => {
    if ((error as { code?: string } | null)?.code !== "ERR_UNKNOWN_FILE_EXTENSION") throw error;
    throw new UsageError(`${asError(error).message}; compile it to JavaScript, or use Node.js 22.18 or later for .ts`);
  })) as { default?: object };
  // The exports of a CommonJS module are its default export.
  const exported: Record<string, unknown> = { ...module.default, ...module };
  const workers = (selected ? [exported[selected]] : Object.values(exported)).filter(isWorker);
  if (!workers.length) throw new UsageError(`${target} names no worker; export a result of \`worker()\``);
  return workers;
}

async function main(): Promise<void> {
  const { values, positionals } = checkUsage(() => parseArgs({ options: FLAGS, allowPositionals: true }));
  const { url = values.endpoint, ca = process.env.DANUBE_CA, concurrency, grace, "token-file": tokenFile } = values;
  const [command, ...targets] = positionals;
  if (values.help) {
    console.log(HELP);
    return;
  }
  if (command !== "worker" || !targets.length) throw new UsageError("write `danube-tasks worker FILE`, or see --help");
  checkUsage(() => millis(grace));
  let workers = [...new Set((await Promise.all(targets.map(load))).flat())];
  if (concurrency !== undefined) {
    const override = (each: Worker) => worker(each.topic, { ...each.options, concurrency: Number(concurrency) }, each);
    workers = checkUsage(() => workers.map(override));
  }
  const token = tokenFile ? () => readFileSync(tokenFile, "utf8") : process.env.DANUBE_TOKEN;
  if (typeof token === "function" && !checkUsage(token).trim()) throw new UsageError("the token file is empty");
  const client = checkUsage(() => new Client(url, { token, ca, logger: loggerAt(values["log-level"]) }));
  await run(workers, { client, grace });
}

try {
  await main();
} catch (error) {
  if (!(error instanceof UsageError || error instanceof DanubeError)) throw error;
  console.error(`error: ${error.message}`);
  process.exitCode = error instanceof UsageError ? 2 : 1;
}
// A handler that ignores its signal, or a module's connection pool, would keep the process alive.
process.exit();
