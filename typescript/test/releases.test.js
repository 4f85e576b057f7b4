// The package still has the API of every release, as `compat/surface` records it.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { declarationFacts, packageFacts, REQUIRES } from "./facts.js";

const OPTIONS = /Optional<\{ (.*); \}>/;

/** Returns whether a fact that spells out a type of options is the recorded one, but for further options. */
function addsOptions(recorded, fact) {
  const optionsOf = (text) => OPTIONS.exec(text)?.[1].split("; ");
  if (!optionsOf(recorded) || !optionsOf(fact)) return false;
  if (recorded.replace(OPTIONS, "") !== fact.replace(OPTIONS, "")) return false;
  return optionsOf(recorded).every((option) => optionsOf(fact).includes(option));
}

/** Returns the recorded facts that are gone, and the new requirements of recorded items. */
function breaks(recorded, current) {
  const itemOf = (fact) => fact.split(" ")[0];
  const items = new Set(recorded.map(itemOf));
  const holds = (fact) => current.includes(fact) || current.some((other) => addsOptions(fact, other));
  const lost = recorded.filter((fact) => !fact.includes(REQUIRES) && !holds(fact));
  const required = current.filter(
    (fact) => fact.includes(REQUIRES) && items.has(itemOf(fact)) && !recorded.includes(fact),
  );
  return [...lost.map((fact) => `removed or changed: ${fact}`), ...required.map((fact) => `new requirement: ${fact}`)];
}

test("the package is compatible with every release", () => {
  const records = join(process.env.PACKAGE_SOURCE, "../compat/surface");
  const current = packageFacts("node_modules/danube-tasks");
  const files = readdirSync(records, { recursive: true }).filter((file) => file.endsWith("typescript.txt"));
  assert.notEqual(files.length, 0);
  for (const file of files) {
    const recorded = readFileSync(join(records, file), "utf8").split("\n").filter(Boolean);
    assert.deepEqual(breaks(recorded, current), [], file);
  }
});

test("removals and changes are breaks, and additions are not", () => {
  const source = `export declare class C { url: string; get(id: string, options?: { wait?: number }): Promise<{ n: 1 }> }`;
  const factsOf = (text) => {
    writeFileSync("sample.d.ts", text);
    return declarationFacts({ sample: "sample.d.ts" }, { lib: ["lib.es5.d.ts"] });
  };
  const recorded = factsOf(source);
  for (const [before, after, isBreak] of [
    ["url", "private url", true],
    ["id: string", "id: number", true],
    ["options?", "options", true],
    ["wait?: number", "wait?: number; key: string", true],
    ["n: 1", "n?: 1", true],
    ["id: string, options?: { wait?: number }", "name: string | number, options?: { wait?: number; key?: 1 }", false],
    ["n: 1", "n: 1; m: 2", false],
  ]) {
    assert.equal(breaks(recorded, factsOf(source.replace(before, after))).length > 0, isBreak, after);
  }
});

test("options that a fact spells out may be added, but not removed or changed", () => {
  const recorded = "C.submit(1) type DataAnd<T, Optional<{ key: string; cost: number; }>>";
  for (const [before, after, isBreak] of [
    ["cost: number;", "cost: number; rate: string;", false],
    ["key: string; ", "", true],
    ["cost: number", "cost: string", true],
    ["DataAnd<T,", "DataAnd<R,", true],
    ["Optional<", "Required<", true],
    ["submit(1)", "submit(2)", true],
  ]) {
    assert.equal(breaks([recorded], [recorded.replace(before, after)]).length > 0, isBreak, `${before} -> ${after}`);
  }
});
