// Warns before a workflow runs a step, spawn or `defer` that a code change may have made unsafe, if the evidence in the
// step log is too weak to put the task on hold.

import type { StepRun } from "./branches.js";
import { hasTarget } from "./fingerprint.js";
import { hasEffect, type PathCall, quoted, SUBMIT_WITH_ACK } from "./path.js";
import { TARGET } from "./questions.js";

export class Doubts {
  #hasRunStep = false;
  #hasReportedSkip = false;
  #changesSeen = 0;
  readonly #reportedRenames = new Set<string>();
  readonly #reportedPatches = new Set<string>();

  constructor(private readonly run: StepRun) {}

  warnBefore(call: PathCall): void {
    const { host, owner } = this.run;
    if (!owner.workflow() || host.dryRun || !hasEffect(call.kind)) return;
    for (const doubt of [
      this.#skippedCall(call),
      this.#changedArguments(),
      this.#lostAttempt(call),
      this.#renamedStep(call),
    ]) {
      if (doubt) host.warn(`task ${owner.id} runs \`${call.name}\` ${doubt}`);
    }
    this.#warnOfUnaskedPatches();
  }

  warnBeforeReturn(): void {
    const { host, owner, log } = this.run;
    if (!owner.workflow() || host.dryRun) return;
    const skipped = log.path.maybeReplacedBySubmit();
    if (skipped) host.warn(`task ${owner.id} runs \`${SUBMIT_WITH_ACK}\` ${skipOf(skipped.name)}`);
    this.#warnOfUnaskedPatches();
  }

  #warnOfUnaskedPatches(): void {
    const { host, owner, log } = this.run;
    for (const doubt of log.path.patchDoubts()) {
      if (this.#reportedPatches.has(doubt)) continue;
      this.#reportedPatches.add(doubt);
      host.warn(`task ${owner.id} ${doubt}; its recorded value may mean something else`);
    }
  }

  /**
   * Returns a warning if `call` may be an edited version of a recorded call that the replay has skipped, and so would
   * run twice. This is uncertain, because one call may also have been removed and another added.
   */
  #skippedCall(call: PathCall): string | undefined {
    const skipped = !this.#hasReportedSkip && this.run.log.path.maybeReplacedBy(call);
    if (!skipped) return undefined;
    this.#hasReportedSkip = true;
    return skipOf(skipped.name);
  }

  /**
   * Returns a warning about a call whose arguments differ from the recorded ones. One change, such as a new prompt,
   * affects all waiting tasks, so a process reports each name only once a minute.
   */
  #changedArguments(): string | undefined {
    const names = this.run.log.path.changedArguments.slice(this.#changesSeen);
    this.#changesSeen += names.length;
    const reported = this.run.owner.workflow()?.recentHolds;
    for (const name of names) {
      const doubt = `after ${quoted({ name })} took an entry with other arguments`;
      if (reported?.has(doubt)) continue;
      reported?.add(doubt);
      return `${doubt}; if a loop has changed its order, sort its items`;
    }
    return undefined;
  }

  #renamedStep(call: PathCall): string | undefined {
    const rename = this.run.log.path.unprovenRename(call);
    if (!rename || this.#reportedRenames.has(rename.reason)) return undefined;
    this.#reportedRenames.add(rename.reason);
    return `and no longer has ${rename.old}; if a delivery was interrupted in that step, it runs again with another key`;
  }

  #lostAttempt(call: PathCall): string | undefined {
    if (this.#hasRunStep || call.kind !== "step") return undefined;
    const { log, host, owner } = this.run;
    // To record a question has no effect, and the key of `notify` derives from that record.
    if (hasTarget(call.fingerprint, TARGET) || log.path.questions.of(call)) return undefined;
    this.#hasRunStep = true;
    // A unit test may restart the handler after each step. Do not mistake that for an interrupted delivery.
    const isInterrupted = !host.simulation && log.path.followsInterruption(call);
    if (log.path.hasEntries(call) || !(isInterrupted || log.mayHaveLostStep(owner.attempt))) return undefined;
    return "after an attempt that ended without a record; if it began there under another name, its key has changed";
  }
}

function skipOf(name: string): string {
  return `and has skipped its recorded \`${name}\`; if that is the same call, it runs twice`;
}
