// How this process was started: how to start another like it, and whether its launcher still runs.

import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { type ChildProcess, spawn, type StdioOptions } from "node:child_process";

/** Windows has no process groups. Node.js ends its children there when it exits, unless they are detached. */
export const HAS_GROUPS = process.platform !== "win32";

/** How long a killed process has to disappear. A system call that hangs, as on a lost mount, keeps it. */
export const KILLED_MS = 10_000;

/**
 * Whether the file watcher of `--reload` has started this process. The environment variable is deleted, so that
 * programs that a handler starts do not inherit it.
 */
export const isReloaded = process.env.DANUBE_TASKS_RELOADED !== undefined;
delete process.env.DANUBE_TASKS_RELOADED;

export interface Launch {
  nodeOptions: string[];
  args: string[];
  cwd: string;
  env: NodeJS.ProcessEnv;
}

/** The parent and, under npm, the grandparent of this process, which must exit when either of them does. */
export interface Launcher {
  parent: number;
  /** The grandparent's process id, if the parent is only the shell through which npm runs a command. */
  grandparent: number | undefined;
}

export function currentLaunch(): Launch {
  return {
    nodeOptions: [...process.execArgv],
    args: process.argv.slice(2),
    cwd: process.cwd(),
    env: { ...process.env },
  };
}

/** Runs a module, named relative to this folder, in a process group of its own, which a terminal's Ctrl-C does not reach. */
export function spawnModule(name: string, { nodeOptions, args, cwd, env }: Launch, stdio: StdioOptions): ChildProcess {
  const file = fileURLToPath(new URL(name, import.meta.url));
  return spawn(process.execPath, [...nodeOptions, file, ...args], { cwd, env, stdio, detached: HAS_GROUPS });
}

/** Kills a process that `spawnModule` has started, with its whole process group. */
export function killGroup(pid: number): void {
  try {
    process.kill(HAS_GROUPS ? -pid : pid, "SIGKILL");
  } catch {
    // All processes of the group have already exited.
  }
}

/**
 * Returns the process that launched this one, if it may exit without forwarding a stop signal. For example, npm signals
 * only its shell, which then exits.
 */
export function findLauncher(): Launcher | undefined {
  const parent = process.ppid;
  if (isReloaded) return { parent, grandparent: undefined };
  const script = process.env.npm_lifecycle_script ?? "";
  const isInBackground = /(?<![&>])&(?![&>])|\b(nohup|setsid)\b/.test(script);
  if (!script.includes("danube-tasks") || isInBackground) return undefined;
  // Check that the parent is npm's shell. `npm_lifecycle_script` is also inherited through a program that starts a
  // worker in order to leave it running.
  const [, flag, command] = readProc(parent, "cmdline").split("\0");
  return flag === "-c" && command?.startsWith(script) ? { parent, grandparent: parentOf(parent) } : undefined;
}

export function hasEnded({ parent, grandparent }: Launcher): boolean {
  if (process.ppid !== parent) return true;
  // If the parent's file in /proc cannot be read, assume that the grandparent still runs.
  if (grandparent !== undefined) return (parentOf(parent) ?? grandparent) !== grandparent;
  // On Windows, an orphan keeps the id of its parent.
  return !HAS_GROUPS && !exists(parent);
}

/** Returns the resident memory of a process, on Linux. */
export function residentBytes(pid: number): number | undefined {
  const kibibytes = /^VmRSS:\s*(\d+)/m.exec(readProc(pid, "status"))?.[1];
  return kibibytes === undefined ? undefined : 1024 * Number(kibibytes);
}

function parentOf(pid: number): number | undefined {
  const parent = /^PPid:\s*(\d+)/m.exec(readProc(pid, "status"))?.[1];
  return parent === undefined ? undefined : Number(parent);
}

function readProc(pid: number, name: string): string {
  try {
    return readFileSync(`/proc/${pid}/${name}`, "utf8");
  } catch {
    return "";
  }
}

function exists(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code !== "ESRCH";
  }
}
