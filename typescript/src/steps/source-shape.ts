// Finds the steps in loops and the top-level functions of a source text. It does no I/O.
//
// Node.js exposes no parser, so both are estimates. docs/design/steps.md says what depends on them.

export const LITERAL = /"(?:[^"\\\n]|\\.){0,999}"|'(?:[^'\\\n]|\\.){0,999}'|`[^`\n]{0,999}`/.source;
const TOKEN = new RegExp(
  [
    String.raw`//.*|/\*[^]{0,9999}?\*/|${LITERAL}`,
    String.raw`\.step(?:<[^()]{0,999}>)?(?=\(\s*(?<name>${LITERAL}|[\w$]))`,
    String.raw`[\w$](?=\(\s*(?<argument>[\w$]{1,99})\s*[,)])`,
    String.raw`(?<head>\b(?:for|while)(?=\s*(?:await\s*)?\()|\bdo(?=\s*\{))`,
    String.raw`(?<callback>\.(?:map|flatMap|forEach|reduce)\()`,
    "[(){};]",
  ].join("|"),
  "g",
);
const CONTEXT = /^(?:ctx\d*|context)$/;
const FIRST_PARAMETER = /^(?:async\b\s*)?(?:[\w$\s]*\(\s*)?([\w$]+)/;
/** A step whose name is a literal, and whose function is a variable. */
const PASSES_VARIABLE = new RegExp(String.raw`\.step\(\s*(${LITERAL})\s*,\s*([\w$]+)\s*[,)]`, "g");
const TOP_LEVEL = /^(?:export (?:default )?)?(?:(?:async )?function|const|let|var) ([\w$]+)/;
const DECLARATION = /\b(?:function|const|let|var) ([\w$]+)/g;

/** Stands for the steps whose names a text does not show: those of a helper, and those that a constant names. */
export const INDIRECT = "";

/** The text between two brackets. */
interface Block {
  isInLoop: boolean;
  /** Whether its current statement has begun with `for`, `while` or `do`. */
  followsHead: boolean;
}

/** Returns the name of a handler's context, which a minifier may have changed. */
export function contextNameIn(handler: string): string | undefined {
  return FIRST_PARAMETER.exec(handler)?.[1];
}

/** Returns, for each step name in a text, whether one of its places lies in a loop or in a callback of an array. */
export function stepsIn(text: string, contextName?: string): Map<string, boolean> {
  const steps = new Map<string, boolean>();
  const outer: Block[] = [];
  let block: Block = { isInLoop: false, followsHead: false };
  for (const { 0: token, groups = {} } of text.matchAll(TOKEN)) {
    const isInLoop = block.isInLoop || block.followsHead;
    const callsHelper = !!groups.argument && (groups.argument === contextName || CONTEXT.test(groups.argument));
    if (groups.name || callsHelper) {
      const name = groups.name?.slice(1, -1) ?? INDIRECT;
      steps.set(name, isInLoop || !!steps.get(name));
    } else if (groups.head) {
      block.followsHead = true;
    } else if (groups.callback || token === "(" || token === "{") {
      outer.push(block);
      block = { isInLoop: isInLoop || !!groups.callback, followsHead: false };
    } else if (token === ")" || token === "}") {
      block = outer.pop() ?? block;
    }
    if (token === ";" || token === "}") block.followsHead = false;
  }
  return steps;
}

/** Returns the names that a text declares at the beginning of a line, and nowhere else. They capture no local variable. */
export function topLevelNamesIn(text: string): string[] {
  const topLevel = text.split("\n").flatMap((line) => TOP_LEVEL.exec(line)?.[1] ?? []);
  const counts = new Map<string, number>();
  for (const [, name = ""] of text.matchAll(DECLARATION)) counts.set(name, (counts.get(name) ?? 0) + 1);
  return topLevel.filter((name) => counts.get(name) === 1);
}

/**
 * Returns the name of each step whose function is a variable that the handler uses for nothing else. It is then declared
 * outside the handler, which the lines of a minified file do not show.
 */
export function stepsWithOuterFunctionIn(handler: string): string[] {
  const others = new Set(handler.replace(PASSES_VARIABLE, " ").match(/[\w$]+/g));
  const steps = [...handler.matchAll(PASSES_VARIABLE)];
  return steps.flatMap(([, literal = "", variable = ""]) => (others.has(variable) ? [] : [literal.slice(1, -1)]));
}
