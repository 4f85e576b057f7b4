// Installs the built package from `npm pack` into an empty project, and runs the tests there. Arguments select files.
// DANUBE_BIN names the broker, and PYTHON an interpreter that can import `danube_tasks`.
// If PACKAGE_FILE is set, it names the packed package to install.
// If DANUBE_TEST_TLS is set, the brokers require TLS and a token, and the clients use `ca`.
// DANUBE_TEST_LIMIT_S is the time limit of each test and hook, and 0 means none.

import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { pathToFileURL } from "node:url";

const limitMs = Math.round(1000 * Number(process.env.DANUBE_TEST_LIMIT_S || 600));
if (!(limitMs >= 0)) throw new RangeError("DANUBE_TEST_LIMIT_S must be a number of seconds");
const source = dirname(import.meta.dirname);
const project = mkdtempSync(join(tmpdir(), "danube-tasks-"));
const npm = (cwd, ...args) =>
  execFileSync(
    process.execPath,
    [process.env.npm_execpath, ...args, "--offline", "--ignore-scripts", "--loglevel=error"],
    { cwd, encoding: "utf8" },
  );
try {
  writeFileSync(join(project, "package.json"), '{"private": true, "type": "module"}');
  const file = process.env.PACKAGE_FILE ?? `./${npm(source, "pack", "--pack-destination", project).trim()}`;
  npm(project, "install", "--no-audit", file);
  cpSync(import.meta.dirname, project, { recursive: true });
  const files = process.argv[2]
    ? process.argv.slice(2)
    : readdirSync(project).filter((name) => name.endsWith(".test.js"));
  // The tests wait for most of their time, so more files than cores run at once.
  const flags = ["--test", "--test-reporter=spec", "--test-concurrency=4"];
  if (limitMs) {
    const watchdog = pathToFileURL(join(project, "watchdog.js"));
    flags.push(`--test-timeout=${limitMs}`, `--import=${watchdog}?limitMs=${limitMs}`);
  }
  const env = { ...process.env, PACKAGE_SOURCE: source };
  if (process.env.DANUBE_TEST_TLS) {
    const { prepareTls } = await import(pathToFileURL(join(project, "tls-setup.js")));
    Object.assign(env, await prepareTls());
  }
  process.exitCode =
    spawnSync(process.execPath, [...flags, ...files], { cwd: project, env, stdio: "inherit" }).status ?? 1;
} finally {
  rmSync(project, { recursive: true });
}
