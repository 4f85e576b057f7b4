// Finds the names of a workflow's steps in its source files. docs/design/steps.md says which it finds.
//
// Node.js exposes no parser, so this module uses regular expressions. Text that is mistaken for a step name is harmless
// by itself: a task is put on hold for a suspected rename only if a real step has a new name too.

import { readFileSync, realpathSync } from "node:fs";
import { dirname, isAbsolute, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { byteLength } from "../values/codec.js";
import { COMPUTED } from "./renames.js";
import { NAME_LEN_MAX } from "./tracker.js";

const NAMES_MAX = 500;
const FILES_MAX = 100;
const SUFFIXES = ["", ".js", ".ts", "/index.js", "/index.ts"];
const CODE_FILE = /\.[cm]?[jt]sx?$/;
/** How many characters after a helper function's parameters are searched for its call of `step`. */
const HELPER_LEN_MAX = 2_000;
const CALLEE_LEN_MAX = 100;

// The repetitions in these patterns are bounded, because a bundle may have megabytes in one string.
const LITERAL = /"(?:[^"\\\n]|\\.){0,999}"|'(?:[^'\\\n]|\\.){0,999}'|`[^`\n]{0,999}`/.source;
/** Other objects have a method `ask` too, whose first argument may be a prompt. */
const METHOD = /(?:\.step|\b(?:ctx\d*|context|currentTask\(\)[!?]?)\.ask)/.source;
const STEP = METHOD + /(?:<[^()]{0,999}>)?\(\s*/.source;
/** A call of `step` or `ask` with the beginning of its first argument. */
const CALL = new RegExp(String.raw`${STEP}(${LITERAL}|[\w$.]+)\s*(,?)`, "g");
const CHOICE = new RegExp(String.raw`${METHOD}\([^,?;]{1,999}\?\s*(${LITERAL})\s*:\s*(${LITERAL})\s*,`, "g");
/**
 * Matches what follows a first argument `ctx`: a string literal in a call, or a parameter in a function's definition.
 */
const AFTER_CONTEXT = new RegExp(String.raw`\(\s*ctx\d*(?::[^,()]{1,99})?\s*,\s*(?:(${LITERAL})|(\w+))`, "g");
/** The name of a function, in the text before its parenthesis. */
const CALLEE = /\b(\w+)\)?(?:\s*[=:]\s*(?:async\s*)?(?:function\s*)?)?(?:<[^()]*>)?$/;
const COMMENT = /^[ \t]*(?:\/\/.*|\/\*[^]*?\*\/)|[ \t]\/\/ .*/gm;
const IMPORT = /\b(?:from|import|require)[\s(]*["'](\.\.?\/[^"'\n]*)["']/g;
const REEXPORT = /\bexport\s*(?:\*|\{[^}]*\})\s*from\b/;

type AnyFunction = (...args: never[]) => unknown;

/** The files that were read in this tick, by path. The workflows of a bundle share one. */
const sourcesByPath = new Map<string, Source | undefined>();

/** The step calls, helper functions and imports found in one source text. */
class Source {
  /** For each call of `step`, the start of its name argument's source text, and whether that is the whole argument. */
  readonly steps: { argument: string; isWhole: boolean }[];
  /** The functions that name a step after the parameter which follows `ctx`. */
  readonly helpers: string[] = [];
  readonly calls: { callee: string; literal: string }[] = [];
  readonly specifiers: string[];
  readonly mayLeadToSteps: boolean;
  readonly #text: string;
  readonly #constants = new Map<string, string | undefined>();

  constructor(
    readonly file: string,
    code: string,
  ) {
    const text = code.replace(COMMENT, "");
    this.#text = text;
    const steps = text.replace(CHOICE, ".step($1, .step($2,").matchAll(CALL);
    this.steps = [...steps].map(([, argument = "", comma]) => ({ argument, isWhole: !!comma }));
    for (const match of text.matchAll(AFTER_CONTEXT)) {
      const [, literal, parameter = ""] = match;
      const callee = CALLEE.exec(text.slice(Math.max(0, match.index - CALLEE_LEN_MAX), match.index))?.[1];
      if (!callee) continue;
      if (literal) this.calls.push({ callee, literal });
      else if (namesStep(parameter, text.slice(match.index, match.index + HELPER_LEN_MAX))) this.helpers.push(callee);
    }
    this.specifiers = [...text.matchAll(IMPORT)].map(([, specifier = ""]) => specifier);
    this.mayLeadToSteps = this.steps.length > 0 || this.calls.length > 0 || REEXPORT.test(text);
  }

  /** Returns the string literal that defines a constant such as `CHARGE`, `STEPS.charge` or `Step.Charge`. */
  constant(expression: string): string | undefined {
    if (!this.#constants.has(expression))
      this.#constants.set(expression, definitionOf(expression)?.exec(this.#text)?.[1]);
    return this.#constants.get(expression);
  }
}

/**
 * Returns the step names in a workflow's source. Call it while the file `home` declares the workflow, and not
 * later: a deploy may replace the files of a running process.
 */
export function stepNamesOf(handler: AnyFunction, home: string): string[] {
  const sources = sourcesFrom(home);
  const inFiles = sources.flatMap((source) => namesIn(source, sources));
  // Search the handler's own source text too, because its file may not have been found.
  const inHandler = namesIn(new Source("", String(handler)), sources).filter((name) => !inFiles.includes(name));
  return [...inHandler, ...inFiles].slice(0, NAMES_MAX).sort();
}

/**
 * Returns the files of the calls that have led to `callee`, innermost first, up to the runtime or an `await`. It reads
 * the call sites, because with a source map the text of a stack may name the original file.
 */
export function callersOf(callee: AnyFunction): string[] {
  const prepare: unknown = Reflect.get(Error, "prepareStackTrace");
  Reflect.set(Error, "prepareStackTrace", (_: Error, sites: NodeJS.CallSite[]) =>
    sites.map((site) => (site.isAsync() ? "" : (site.getFileName() ?? ""))).join("\n"),
  );
  try {
    const trace: { stack?: string } = {};
    Error.captureStackTrace(trace, callee);
    const files = (trace.stack ?? "")
      .split("\n")
      .map((file) => (file.startsWith("file:") ? fileURLToPath(file) : file));
    const end = files.findIndex((file) => !isAbsolute(file));
    return end < 0 ? files : files.slice(0, end);
  } finally {
    Reflect.set(Error, "prepareStackTrace", prepare);
  }
}

function sourcesFrom(path: string): Source[] {
  const home = isAbsolute(path) ? sourceAt(path) : undefined;
  if (!home) return [];
  const sources = new Map([[home.file, home]]);
  const followed = [home];
  for (const { file, specifiers } of followed) {
    for (const specifier of specifiers) {
      const imported = sourceAt(resolve(dirname(file), specifier));
      if (!imported || sources.has(imported.file)) continue;
      sources.set(imported.file, imported);
      if (imported.mayLeadToSteps) followed.push(imported);
      if (followed.length === FILES_MAX) return [...sources.values()];
    }
  }
  return [...sources.values()];
}

function sourceAt(path: string): Source | undefined {
  if (!sourcesByPath.size) {
    process.nextTick(() => {
      sourcesByPath.clear();
    });
  }
  if (!sourcesByPath.has(path)) sourcesByPath.set(path, read(path));
  return sourcesByPath.get(path);
}

function read(path: string): Source | undefined {
  const candidates = [...SUFFIXES.map((suffix) => path + suffix), path.replace(/js$/, "ts")];
  for (const file of candidates.filter((candidate) => CODE_FILE.test(candidate))) {
    try {
      return new Source(realpathSync(file), readFileSync(file, "utf8"));
    } catch {
      // The file cannot be read, so try the next suffix.
    }
  }
  return undefined;
}

function namesIn(source: Source, all: Source[]): string[] {
  const names = source.steps.map(({ argument, isWhole }) => {
    const literal = /^["'`]/.test(argument)
      ? argument
      : [source, ...all].find((other) => other.constant(argument))?.constant(argument);
    return literal ? patternOf(literal) + (isWhole ? "" : COMPUTED) : COMPUTED;
  });
  for (const { callee, literal } of source.calls) {
    // Collect string arguments only from helper functions that use them as step names. The names are stored in the step
    // log, and another function's argument may be a secret.
    if ([source, ...all].some(({ helpers }) => helpers.includes(callee))) names.push(patternOf(literal));
  }
  return names.filter((name) => name && byteLength(name) <= NAME_LEN_MAX);
}

/** Returns whether the function at the start of `text` uses `parameter` to build a step's name. */
function namesStep(parameter: string, text: string): boolean {
  const [body = ""] = text.split(/\n[\w}]/, 1);
  return new RegExp(String.raw`${STEP}(?:[^,]*(?:\$\{|\+\s*))?${parameter}\b`).test(body);
}

/**
 * Returns a pattern that finds a constant's definition. Short names are not looked up, because a minifier gives them to
 * many unrelated values.
 */
function definitionOf(expression: string): RegExp | undefined {
  const [, owner, member = ""] = /\b([A-Z]\w{2,})\.(\w+)$/.exec(expression) ?? [];
  if (owner) {
    const opening = String.raw`\b${owner}\b(?:\["|[^.,;{}\n]{0,99}(?:\.freeze\()?\{[^}]{0,9999}?\b)`;
    return new RegExp(String.raw`${opening}${member}(?:"\])?\s*[=:]\s*(${LITERAL})`);
  }
  const name = /\b[A-Z]\w{2,}$/.exec(expression)?.[0];
  return name ? new RegExp(String.raw`\b${name}(?:: string)?\s*=\s*(${LITERAL})`) : undefined;
}

function patternOf(literal: string): string {
  return literal.slice(1, -1).replace(/\$\{[^}]*\}|(?:\\(?:u\{\w+\}|u\w{4}|x\w{2}|.))+/g, COMPUTED);
}
