// What a replay concludes from the entries that other versions of the code, or of the library, have written.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fingerprintOf } from "./node_modules/danube-tasks/dist/steps/fingerprint.js";
import { placeBefore } from "./node_modules/danube-tasks/dist/steps/patches.js";
import { StepLog } from "./node_modules/danube-tasks/dist/steps/replay.js";
import { encode } from "./node_modules/danube-tasks/dist/values/codec.js";

/** Reads a log of attempt 1 that lists the step names `listed`, and then has `entries`, in code with `names`. */
function pathOf(listed, entries, names, attempt) {
  const log = new StepLog();
  log.path.renames.running = () => ({ names, attempt });
  const listing = { tag: "again", name: "step names", value: encode({ names: listed, language: "typescript" }) };
  const defaults = { kind: "step", value: encode({}), attempt: 1, at: 0 };
  const all = [listing, ...entries].map((entry, index) => ({ ...defaults, index, position: index + 1, ...entry }));
  log.addPage({ entries: all, now: 0 });
  log.path.frontier.loaded = all.length;
  return log.path;
}

const stepCall = (name, target) => ({ kind: "step", name, fingerprint: fingerprintOf([12], target), mark: -1 });
const stepEntry = (name, target) => ({ tag: "step", name, fingerprint: fingerprintOf([12], target) });

function replayStep(path, call, isStrict) {
  path.ask(call);
  path.compare(call, { isStrict, hasNamedFunction: true });
}

test("a patch takes no error of the handler for an interrupted step", () => {
  const held = { tag: "again", name: "held on error" };
  for (const [label, [listed, ending, attempt, isInterrupted]] of Object.entries({
    "every step has its result": [["load"], [], 2, false],
    "a step has none": [["load", "pay"], [], 2, true],
    "one of two places has none": [["load", "load"], [], 2, true],
    "a computed name": [["load", "pay {}"], [], 2, true],
    held: [["load", "pay"], [held], 1, false],
    "held, failed and retried": [["load", "pay"], [{ ...held, attempt: 0 }], 1, false],
    "a crash after the hold": [["load", "pay"], [held], 2, true],
    failed: [["load", "pay"], [{ tag: "failed", name: "handler" }], 2, false],
  })) {
    const path = pathOf(listed, [stepEntry("load", "load"), ...ending], [...listed, "look"], attempt);
    const patch = { kind: "patch", name: "fix", fingerprint: "", mark: 1 };
    path.ask(patch);
    assert.equal(path.wasInterruptedAt(patch), isInterrupted, label);
  }
});

test("another function holds a strict step if its name has gained or lost a place", () => {
  for (const [listed, names, isHeld] of [
    [["pay"], ["pay", "pay"], true],
    [["pay", "pay"], ["pay"], true],
    [["pay"], ["pay", "{}"], true],
    [["pay"], ["pay", "ship"], false],
  ]) {
    const start = { ...stepEntry("pay", "charge"), tag: "again", value: encode({ tag: "step", start: true }) };
    const path = pathOf(listed, [start, stepEntry("pay", "charge")], names, 1);
    replayStep(path, stepCall("pay", "note"), false);
    assert.equal(!!path.confusion(), isHeld);
  }
});

test("a false answer without a place holds only a strict step", () => {
  const withAnswer = (fingerprint) => {
    const answer = { tag: "patch", name: "cents", value: encode(false), fingerprint };
    return pathOf([], [stepEntry("quote", "quote"), answer], [], 1);
  };
  for (const [place, isStrict, isHeld] of [
    ["", false, false],
    ["", true, true],
    [placeBefore("quote"), false, true],
  ]) {
    const path = withAnswer(place);
    replayStep(path, stepCall("quote", "getQuote"), isStrict);
    assert.equal(!!path.confusion(), isHeld);
    assert.equal(path.patchDoubts().length, isHeld ? 0 : 1);
  }
  assert.equal(withAnswer("").lastingObstacle(), undefined);
  assert.equal(withAnswer(placeBefore("quote")).lastingObstacle().name, "quote");
});
