// Describes this process for the broker's list of workers.

import { randomHex } from "../values/names.js";

/** `cargo xtask fix` keeps this equal to the package's version. */
const VERSION = "0.5.0";
export { VERSION };
/** Matches the paths of a consumer's requests. Only those carry the header that identifies the process. */
const CONSUMING = /(:pull|:attach|^\/v1\/settle)$/;

let identity: string | undefined;

/** Returns the header that identifies this process, if the request needs it and the global `process` exists. */
export function processHeader(path: string): Record<string, string> {
  if (!CONSUMING.test(path) || typeof process !== "object") return {};
  identity ??= describe(process);
  return { "x-danube-process": identity };
}

function describe(runtime: Partial<NodeJS.Process>): string {
  const host = runtime.getBuiltinModule?.("node:os").hostname() ?? "";
  // The random part tells apart containers that have the same host name and process id.
  const origin = `host=${host.replace(/[^\w.-]/g, "-")}; pid=${runtime.pid ?? 0}; instance=${randomHex(4)}`;
  return `${origin}; library=danube-tasks-js; version=${VERSION}`;
}
