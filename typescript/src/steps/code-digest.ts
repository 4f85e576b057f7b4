// Hashes the code of a workflow: its handler, the file that declares it, and all that the application imports from there.

import { readFileSync, realpathSync, statSync } from "node:fs";
import { dirname, isAbsolute, resolve } from "node:path";
import { sha256 } from "./fingerprint.js";

const DIGITS = 16;
const FILES_MAX = 2_000;
const SUFFIXES = ["", ".js", ".ts", ".tsx", ".json", "/index.js", "/index.ts"];
const IMPORT = /\b(?:from|import|require)[\s(]{0,99}["']([^"'\s]{1,999})["']/g;
/** A specifier that only the application's loader can resolve. */
const ALIAS = /^[@~]\/|^#/;
const INSTALLED = /[\\/]node_modules[\\/]/;

/**
 * Returns a function that returns the digest, or an empty string if the files may not show the running code. Call this
 * while the file `home` declares the workflow. The files are read only once a strict step needs them.
 */
export function codeDigestOf(handlerSource: string, home: string): () => string {
  const declaredAt = Date.now();
  let digest: string | undefined;
  return () => {
    try {
      return (digest ??= sha256([handlerSource, ...hashesFrom(home, declaredAt)].join()).slice(0, DIGITS));
    } catch {
      return (digest = "");
    }
  };
}

function hashesFrom(home: string, declaredAt: number): string[] {
  if (!isAbsolute(home)) throw new Error("the workflow has no file");
  const hashes: string[] = [];
  // Iterating a set also visits the members that are added meanwhile.
  const files = new Set([home]);
  for (const file of files) {
    if (files.size > FILES_MAX) throw new RangeError("the application has too many files");
    const text = readFileSync(file, "utf8");
    if (Math.floor(statSync(file).ctimeMs) > declaredAt) throw new Error("a deploy has replaced a file");
    hashes.push(sha256(text));
    for (const [, specifier = ""] of text.matchAll(IMPORT)) {
      const imported = specifier.startsWith(".") ? fileAt(resolve(dirname(file), specifier)) : linked(specifier, file);
      if (imported) files.add(imported);
    }
  }
  return hashes;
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

/** Returns the file behind an alias or a package of the application's workspace. Installed packages are left out. */
function linked(specifier: string, importer: string): string | undefined {
  if (/^danube-tasks(\/|$)/.test(specifier)) return undefined;
  try {
    const file = process.getBuiltinModule("node:module").createRequire(importer).resolve(specifier);
    return isAbsolute(file) && !INSTALLED.test(file) ? file : undefined;
  } catch (error) {
    if (ALIAS.test(specifier)) throw error;
    return undefined;
  }
}
