// Hashes the code of a workflow: its handler, the file that declares it, and all that the application imports from there.

import { readFileSync, realpathSync, statSync } from "node:fs";
import { dirname, isAbsolute, resolve } from "node:path";
import { sha256 } from "./fingerprint.js";
import { exportsOf, isInstalled, packageOf, versionsOf } from "./packages.js";

const DIGITS = 16;
const FILES_MAX = 2_000;
const SUFFIXES = ["", ".js", ".ts", ".tsx", ".json", "/index.js", "/index.ts"];
/** In an ES module, a bundler renames `require`. */
const IMPORT = /\b(?:from|import|(?:__)?require)[\s(]{0,99}["']([^"'\s]{1,999})["']/g;
/** A specifier that only the application's loader can resolve. */
const ALIAS = /^[@~]\/|^#/;
const HAS_STEPS = /\.step\b/;

/**
 * Returns a function that returns the digest of a workflow's code, which is empty if the files may not show the running
 * code. Call this while it is declared, with the files of the calls that have led to `workflow`, innermost first. Unless
 * the handler itself has a strict step, the files are read only once one needs them.
 */
export function codeOf(handlerSource: string, callers: string[]): () => string {
  const declaredAt = Date.now();
  // Later, a deploy may have written the same files again.
  let digest = /\bstrict\s*:/.test(handlerSource) ? read(handlerSource, callers, declaredAt) : undefined;
  return () => (digest ??= read(handlerSource, callers, declaredAt));
}

function read(handlerSource: string, callers: string[], declaredAt: number): string {
  const packages = new Set<string>();
  try {
    const files = Array.from(textsFrom(homesAmong(callers), declaredAt, packages), (text) => sha256(text));
    return sha256([handlerSource, ...files, ...versionsOf(packages, declaredAt)].join()).slice(0, DIGITS);
  } catch {
    return "";
  }
}

/** Returns the file that calls `workflow`. If that has no steps, it may only wrap `workflow` for a caller that has. */
function homesAmong(callers: string[]): string[] {
  if (!callers.length) throw new Error("the workflow has no file");
  const withSteps = callers.findIndex((file) => HAS_STEPS.test(readFileSync(file, "utf8")));
  return callers.slice(0, Math.max(withSteps, 0) + 1);
}

/** Yields the texts of the application's files, and adds the installed packages that they import to `packages`. */
function* textsFrom(homes: string[], declaredAt: number, packages: Set<string>): Generator<string> {
  // Iterating a set also visits the members that are added meanwhile.
  const files = new Set(homes);
  for (const file of files) {
    if (files.size > FILES_MAX) throw new RangeError("the application has too many files");
    const text = readFileSync(file, "utf8");
    if (Math.floor(statSync(file).ctimeMs) > declaredAt) throw new Error("a deploy has replaced a file");
    yield text;
    for (const [, specifier = ""] of text.matchAll(IMPORT)) {
      const imported = specifier.startsWith(".")
        ? [fileAt(resolve(dirname(file), specifier))]
        : linked(specifier, file, packages);
      for (const each of imported) if (each) files.add(each);
    }
  }
}

function fileAt(path: string): string | undefined {
  const candidates = [...SUFFIXES.map((suffix) => path + suffix), path.replace(/js(x?)$/, "ts$1")];
  const found = candidates.find((candidate) => {
    try {
      return statSync(candidate).isFile();
    } catch {
      return false;
    }
  });
  return found && realpathSync(found);
}

/** Returns the files behind an alias or a package of the workspace. An installed package is added to `packages`. */
function linked(specifier: string, importer: string, packages: Set<string>): (string | undefined)[] {
  if (/^danube-tasks(\/|$)/.test(specifier)) return [];
  const directory = packageOf(specifier, dirname(importer));
  if (directory && isInstalled(directory)) {
    packages.add(directory);
    return [];
  }
  try {
    const file = process.getBuiltinModule("node:module").createRequire(importer).resolve(specifier);
    return isAbsolute(file) && !isInstalled(file) ? [file] : [];
  } catch (error) {
    if (ALIAS.test(specifier)) throw error;
    // `require` does not find what a package exports only to `import`.
    return directory ? exportsOf(directory).map(fileAt) : [];
  }
}
