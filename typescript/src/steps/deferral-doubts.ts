// Warns of deferred tasks that stay armed, or are withdrawn, against what the code probably means. It does no I/O.
//
// Each warning completes a sentence that begins with `task ID`.

import type { Deferrals } from "./deferrals.js";
import { hashIn } from "./fingerprint.js";
import { isFirst } from "./once.js";
import { type Path, type PathCall, unnumbered } from "./path.js";

interface Log {
  path: Path;
  deferrals: Deferrals;
}

/** Returns the warnings for a new `defer`, which may be a rename that an operator has accepted. */
export function beforeDefer(log: Log, call: PathCall): string[] {
  if (!log.path.isInserted(call)) return [];
  const expected = stillExpected(log);
  return namesOf(notAsked(log).filter(({ name }) => !expected.has(name))).map(
    (old) =>
      `defers \`${call.name}\`, and its recorded \`${old}\` stays armed; ` +
      `if that was renamed, both will run, so withdraw \`${old}\``,
  );
}

/** Returns the warnings for a new withdrawal of `name` at `mark`, which applies to the entries named `withdrawn`. */
export function beforeWithdrawal(log: Log, name: string, mark: number, withdrawn: ReadonlySet<string>): string[] {
  const warnings = [];
  if (!withdrawn.size) warnings.push(`withdraws \`${name}\`, but has no deferred task of that name`);
  const expected = stillExpected(log);
  const left = notAsked(log).filter((entry) => !withdrawn.has(entry.name));
  const skipped = left.filter((entry) => (entry.index ?? 0) <= mark || !expected.has(entry.name));
  for (const old of namesOf(skipped)) {
    warnings.push(
      `withdraws \`${name}\`, but its code has skipped the deferred \`${old}\`, which stays armed; withdraw it too`,
    );
  }
  const own = log.deferrals.armed.filter((entry) => entry.tag === "defer" && withdrawn.has(entry.name));
  const hashes = new Set(own.map(({ fingerprint = "" }) => hashIn(fingerprint)));
  if (hashes.size > 1 && isFirst("withdrawal", name))
    warnings.push(
      `withdraws all ${own.length} tasks named \`${name}\`, which have different data; give each its own name`,
    );
  return warnings;
}

function notAsked({ path, deferrals }: Log): Deferrals["armed"] {
  return deferrals.armed.filter(({ tag, name }) => tag === "defer" && !path.hasAsked({ kind: tag, name }));
}

/** Returns the recorded `defer` calls that the handler has not made yet, and that no accepted call has replaced. */
function stillExpected({ path }: Log): Set<string> {
  return new Set(path.unused().flatMap(({ kind, name }) => (kind === "defer" ? [name] : [])));
}

function namesOf(entries: Deferrals["armed"]): string[] {
  return [...new Set(entries.map(({ name }) => unnumbered(name)))].sort();
}
