// Finds the packages that an application imports, and the versions of those that are installed.

import { existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import { dirname, join } from "node:path";

const PACKAGES_MAX = 2_000;
const NAME = /^(?:@[^/]+\/)?[^/]+/;
const INSTALLED = /[\\/]node_modules[\\/]/;

interface Manifest {
  name?: string;
  version?: string;
  dependencies?: Record<string, string>;
  exports?: unknown;
}

export function isInstalled(path: string): boolean {
  return INSTALLED.test(path);
}

/** Returns the real directory of the package that `specifier` names for the files in `directory`. */
export function packageOf(specifier: string, directory: string): string | undefined {
  const name = NAME.exec(specifier)?.[0] ?? "";
  // An upgrade of this library keeps the order of calls.
  if (name === "danube-tasks") return undefined;
  for (let parent = directory; ; parent = dirname(parent)) {
    const candidate = join(parent, "node_modules", name);
    if (existsSync(join(candidate, "package.json"))) return realpathSync(candidate);
    if (parent === dirname(parent)) return undefined;
  }
}

/** Returns the paths that a package exports, under any condition. */
export function exportsOf(directory: string): string[] {
  const pathsIn = (target: unknown): string[] =>
    typeof target === "string" ? [join(directory, target)] : Object.values(target ?? {}).flatMap(pathsIn);
  return pathsIn(manifestOf(directory).exports);
}

/**
 * Returns `NAME@VERSION` for the packages in these directories and all their dependencies, whatever the layout of
 * `node_modules`. Throws if one was installed after `since`.
 */
export function versionsOf(directories: Iterable<string>, since: number): string[] {
  const versions = new Set<string>();
  // Iterating a set also visits the members that are added meanwhile.
  const found = new Set(directories);
  for (const directory of found) {
    if (found.size > PACKAGES_MAX) throw new RangeError("the application has too many packages");
    // The time of a file would also change when another installation links to it.
    if (Math.floor(statSync(directory).ctimeMs) > since) throw new Error("a deploy has replaced a package");
    const { name = "", version = "", dependencies = {} } = manifestOf(directory);
    versions.add(`${name}@${version}`);
    for (const dependency of Object.keys(dependencies)) {
      const installed = packageOf(dependency, directory);
      if (installed) found.add(installed);
    }
  }
  return [...versions].sort();
}

function manifestOf(directory: string): Manifest {
  return JSON.parse(readFileSync(join(directory, "package.json"), "utf8").trim()) as Manifest;
}
