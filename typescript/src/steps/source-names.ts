// Finds the names of a workflow's steps in its source files. docs/design/steps.md says which it finds.
//
// Node.js exposes no parser, so this searches the text. A false match holds nothing unless a step has a new name too.

import { readFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { byteLength } from "../values/codec.js";
import { COMPUTED } from "./renames.js";
import { NAME_LEN_MAX } from "./tracker.js";

const NAMES_MAX = 500;
const SUFFIXES = ["", ".js", ".ts", "/index.js", "/index.ts"];

const LITERAL = /"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|`[^`\n]*`/.source;
/** A call of `step` with the beginning of its first argument, or a call with `ctx` and a literal. */
const CALL = new RegExp(
  String.raw`\.step(?:<[^()]*>)?\(\s*(${LITERAL}|[\w$.]+)\s*(,?)|\(\s*ctx\d*\s*,\s*(${LITERAL})`,
  "g",
);
const CHOICE = new RegExp(String.raw`\.step\([^,?;]+\?\s*(${LITERAL})\s*:\s*(${LITERAL})\s*,`, "g");
const COMMENT = /^[ \t]*(?:\/\/.*|\/\*[^]*?\*\/)|[ \t]\/\/ .*/gm;
const IMPORT = /\b(?:from|import|require)[\s(]*["'](\.\.?\/[^"'\n]*)["']/g;
const REEXPORT = /\bexport\s*(?:\*|\{[^}]*\})\s*from\b/;

type AnyFunction = (...args: never[]) => unknown;

interface Source {
  file: string;
  text: string;
}

/** Call it within `declare`, and not later: a deploy may replace the files of a running process. */
export function stepNamesOf(handler: AnyFunction, declare: AnyFunction): string[] {
  const texts = textsFrom(callerOf(declare));
  const inFiles = texts.flatMap((text) => namesIn(text, texts));
  // The handler may come from a file that was not found.
  const inHandler = namesIn(String(handler).replace(COMMENT, ""), texts).filter((name) => !inFiles.includes(name));
  return [...inHandler, ...inFiles].slice(0, NAMES_MAX).sort();
}

/** Returns the file that runs. The text of a stack may name the original of a source map. */
function callerOf(callee: AnyFunction): string {
  const prepare: unknown = Reflect.get(Error, "prepareStackTrace");
  Reflect.set(Error, "prepareStackTrace", (_: Error, sites: NodeJS.CallSite[]) => sites[0]?.getFileName());
  try {
    const trace: { stack?: string } = {};
    Error.captureStackTrace(trace, callee);
    return trace.stack?.startsWith("file:") ? fileURLToPath(trace.stack) : (trace.stack ?? "");
  } finally {
    Reflect.set(Error, "prepareStackTrace", prepare);
  }
}

function textsFrom(path: string): string[] {
  const home = path ? read(path) : undefined;
  if (!home) return [];
  const texts = new Map([[home.file, home.text]]);
  for (const [file, text] of texts) {
    if (file !== home.file && text.search(CALL) < 0 && !REEXPORT.test(text)) continue;
    for (const [, specifier = ""] of text.matchAll(IMPORT)) {
      const imported = read(resolve(dirname(file), specifier));
      if (imported) texts.set(imported.file, imported.text);
    }
  }
  return [...texts.values()];
}

function read(path: string): Source | undefined {
  for (const file of [...SUFFIXES.map((suffix) => path + suffix), path.replace(/js$/, "ts")]) {
    try {
      return { file, text: readFileSync(file, "utf8").replace(COMMENT, "") };
    } catch {
      // It may have the next suffix.
    }
  }
  return undefined;
}

function namesIn(text: string, texts: string[]): string[] {
  const withoutChoices = text.replace(CHOICE, ".step($1, .step($2,");
  const names = [...withoutChoices.matchAll(CALL)].map(([, first = "", comma, afterContext]) => {
    if (afterContext) return patternOf(afterContext);
    const literal = /^["'`]/.test(first) ? first : constantOf(first, [text, ...texts]);
    return literal ? patternOf(literal) + (comma ? "" : COMPUTED) : COMPUTED;
  });
  return names.filter((name) => name && byteLength(name) <= NAME_LEN_MAX);
}

/** Returns the literal behind `CHARGE`, `STEPS.charge` or `Step.Charge`. */
function constantOf(expression: string, texts: string[]): string | undefined {
  const name = /\w+$/.exec(expression)?.[0];
  if (!name || !/\b[A-Z]/.test(expression)) return undefined;
  const definition = new RegExp(String.raw`\b${name}(?:"\]|: string)?\s*[=:]\s*(${LITERAL})`);
  return texts.map((text) => definition.exec(text)?.[1]).find(Boolean);
}

function patternOf(literal: string): string {
  return literal.slice(1, -1).replace(/\$\{[^}]*\}|(?:\\(?:u\{\w+\}|u\w{4}|x\w{2}|.))+/g, COMPUTED);
}
