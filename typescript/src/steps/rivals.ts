// Orders the durable calls of the contestants in `ctx.race`. A call is delayed if the step log records another winner,
// or if a *rival* (a pending call of another contestant) finished earlier.

import type { StepRun } from "./branches.js";
import { Abandoned, type Call, throwIfCancelled } from "./call.js";
import { placesOf, type RacingCall, rivalsOf } from "./contest.js";
import type { Gate } from "./gate.js";
import { LATE_POLL_MS } from "./late.js";
import type { RaceResult } from "./race-results.js";
import { compareMoments, type Moment } from "./replay.js";

type Rule = (result: RaceResult, label: string) => boolean;

/**
 * Matches a durable call that a race's loser makes only in the replay, and had not reached when the race was decided.
 */
export const isSurplus: Rule = ({ lost }, label) => !lost.has(label);
export const wasCancelled: Rule = ({ cancelled }, label) => cancelled.has(label);

/**
 * In a replay, blocks a durable call of a contestant that is recorded as having lost its race. The call stays blocked
 * while `rule` matches it, which is usually until it is cancelled.
 */
export async function blockLoser(run: StepRun, call: Call, rule: Rule): Promise<void> {
  for (const { branch, label } of placesOf(call)) {
    const mayGoOn = () => {
      const result = branch.contest.lossOf(branch);
      return !(result && label && rule(result, label));
    };
    if (mayGoOn()) continue;
    await run.suspend(branch.contest.changed.until(mayGoOn));
    throwIfCancelled(call);
  }
}

/**
 * Blocks a durable call in `ctx.race` until the competing calls that finished earlier have returned. A `ctx.wait`
 * counts as finished when its signal arrived, even if its own log entry comes later.
 */
export async function followRivals(run: StepRun, gate: Gate, call: Call, end: Moment): Promise<void> {
  const moment = call.endedAt?.() ?? end;
  call.endedAt = () => moment;
  call.turn = end;
  if (!run.log.hasRead(end[0]) && rivalsOf(call).some(({ kind }) => kind === "wait"))
    await run.holdTurns(() => run.refresh());
  await run.takeTurn(call.name, end);
  const isEarlier = (rival: RacingCall) => compareMoments(rival.endedAt?.() ?? moment, moment) < 0;
  let previous: RacingCall | undefined;
  for (let rival; !call.cancellation && (rival = rivalsOf(call).find(isEarlier)); previous = rival) {
    if (rival === previous) {
      // Stop waiting if the check for changed workflow code blocks the competing call. That check may be waiting for
      // the log entries after this call to be replayed, which would deadlock.
      if (gate.isBlocked || (!rival.turn && run.log.path.divergence({ action: "run", call: rival }))) break;
      if (run.isRestarting) await run.until(() => ({ need: { step: call.name } }), call);
      await run.nextChange(LATE_POLL_MS);
      // Let the other finished durable calls return first. On a busy event loop they may not have run while this call
      // slept, and this loop would starve them.
      await run.takeTurnAfterReplay();
      run.check();
      if (run.hasEnded) throw new Abandoned();
    }
    await run.takeTurn(call.name, rival.turn ?? run.endOfReplay);
  }
  for (const { branch } of placesOf(call)) {
    if (compareMoments(branch.endedAt, moment) < 0) branch.endedAt = moment;
  }
}
