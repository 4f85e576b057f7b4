// Imports the modules that the command names, and finds their workers.

import { statSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { createRequire } from "node:module";
import { parse, resolve } from "node:path";
import { asError } from "../errors.js";
import { isWorker, type Worker } from "../worker.js";
import { UsageError } from "./command.js";

const EXTENSIONS = ["", ".js", ".mjs", ".cjs", ".ts", ".mts", ".cts"];
/** The names under which Node.js exports a whole module. */
const UNNAMED = ["default", "module.exports"];

interface Export {
  name: string;
  worker: Worker;
}

/** Returns each worker once, named after its export. */
export async function loadWorkers(targets: string[]): Promise<Worker[]> {
  const found = (await Promise.all(targets.map(load))).flat();
  // `Reflect.defineProperty` does not throw for a frozen worker, which keeps its name.
  for (const { worker, name } of found) Reflect.defineProperty(worker, "name", { value: name });
  return [...new Set(found.map(({ worker }) => worker))];
}

/** Splits a target such as `tasks:send` into the file and the name of the selected export. */
export function parseTarget(target: string): { file: string; selected: string | undefined } {
  const [, file = target, selected] = /^(.+):([\w$]+)$/.exec(target) ?? [];
  return { file, selected };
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

async function load(target: string): Promise<Export[]> {
  const { file, selected } = parseTarget(target);
  const module = (await import(pathToFileURL(locate(file)).href).catch((error: unknown) => {
    if ((error as { code?: string } | null)?.code !== "ERR_UNKNOWN_FILE_EXTENSION") throw error;
    throw new UsageError(`${asError(error).message}; compile it to JavaScript`);
  })) as { default?: object };
  // The exports of a CommonJS module are its default export.
  const exported: Record<string, unknown> = { ...module.default, ...module };
  const found: Export[] = [];
  for (const [name, worker] of Object.entries(exported)) {
    if (!isWorker(worker) || (selected && name !== selected)) continue;
    const fallback = worker.name === "anonymous" ? parse(file).name : worker.name;
    found.push({ name: UNNAMED.includes(name) ? fallback : name, worker });
  }
  if (!found.length) throw new UsageError(`${target} names no worker; export a result of \`worker()\``);
  return found;
}
