// Hashes the code of a workflow: its handler, the file that declares it, and all that the application imports from there.

import { readFileSync, realpathSync, statSync } from "node:fs";
import { dirname, isAbsolute, resolve } from "node:path";
import { sha256 } from "./fingerprint.js";
import { exportsOf, isInstalled, packageOf, versionsOf } from "./packages.js";
import { contextNameIn, INDIRECT, stepsIn, stepsWithOuterFunctionIn, topLevelNamesIn } from "./source-shape.js";

const DIGITS = 16;
const FILES_MAX = 2_000;
const SUFFIXES = ["", ".js", ".ts", ".tsx", ".json", "/index.js", "/index.ts"];
/** In an ES module, a bundler renames `require`. */
const IMPORT = /\b(?:from|import|(?:__)?require)[\s(]{0,99}["']([^"'\s]{1,999})["']/g;
/** A specifier that only the application's loader can resolve. */
const ALIAS = /^[@~]\/|^#/;
const HAS_STEPS = /\.step\b/;

/** What the files of a workflow show. */
export interface Code {
  /** Empty if the files may not show the running code. */
  digest: string;
  /** The names of the steps that are called in a loop. */
  looped: Set<string>;
  /** The names of the functions that cannot be closures. */
  topLevel: Set<string>;
  /** The names of the steps whose function, in all their places, is declared outside the handler. */
  withOuterFunction: Set<string>;
}

/** A workflow at the time of its declaration. */
export interface Declaration {
  handlerSource: string;
  /** The files of the calls that have led to `workflow`, innermost first. */
  callers: string[];
  stepNames: readonly string[];
}

/**
 * Returns a function that returns the code of a workflow. Call this while it is declared. Unless the handler itself has
 * a strict step, the files are read only once one needs them.
 */
export function codeOf(declaration: Declaration): () => Code {
  const declaredAt = Date.now();
  // Later, a deploy may have written the same files again.
  let code = /\bstrict\s*:/.test(declaration.handlerSource) ? read(declaration, declaredAt) : undefined;
  return () => (code ??= read(declaration, declaredAt));
}

function read({ handlerSource, callers, stepNames }: Declaration, declaredAt: number): Code {
  const inHandler = stepsIn(handlerSource, contextNameIn(handlerSource));
  const looped = new Set(stepNames.filter((name) => inHandler.get(name) ?? inHandler.get(INDIRECT)));
  const outer = stepsWithOuterFunctionIn(handlerSource);
  const withOuterFunction = new Set(outer.filter((name) => countOf(name, outer) === countOf(name, stepNames)));
  const texts: string[] = [];
  const packages = new Set<string>();
  let digest = "";
  try {
    for (const text of textsFrom(homesAmong(callers), declaredAt, packages)) {
      texts.push(text);
      for (const [name, isInLoop] of HAS_STEPS.test(text) ? stepsIn(text) : []) {
        if (isInLoop && !inHandler.has(name)) looped.add(name);
      }
    }
    const parts = [handlerSource, ...texts.map((text) => sha256(text)), ...versionsOf(packages, declaredAt)];
    digest = sha256(parts.join()).slice(0, DIGITS);
  } catch {
    // The files may not show the running code.
  }
  // A closure may have the name of a function in another file.
  return { digest, looped, topLevel: new Set(topLevelNamesIn(texts.join("\n"))), withOuterFunction };
}

function countOf(name: string, names: readonly string[]): number {
  return names.filter((each) => each === name).length;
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
