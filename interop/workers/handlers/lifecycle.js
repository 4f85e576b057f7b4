import { existsSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { worker } from "danube-tasks";
import { DIRECTORY, gate, QUEUE, record } from "./observed.js";

if (existsSync(join(DIRECTORY, "hang"))) {
  process.on("SIGTERM", () => {});
  record("hanging");
  await gate("never");
}

if (process.env.HOOK_EXIT_CODE) process.on("beforeExit", () => process.exit(Number(process.env.HOOK_EXIT_CODE)));

const kill = process.kill.bind(process);
process.kill = (group, signal) => existsSync(join(DIRECTORY, `unkillable-${-group}`)) || kill(group, signal);

async function flush(seconds) {
  await sleep(1000 * seconds);
  record("flushed");
}

export const act = worker(QUEUE, { retries: 0 }, ({ data }) => {
  if ("flush_s" in data) process.once("beforeExit", () => flush(data.flush_s));
  if ("error" in data) throw new Error(data.error);
  return process.pid;
});
