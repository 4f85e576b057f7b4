// Runs one attempt in this process, which is a worker without `--processes` or a child of one.

import type { Context } from "../context.js";
import { logFields, runAsTask } from "../current.js";
import { asError, type Parked } from "../errors.js";
import type { Outcome } from "../messaging/requests.js";
import { HeldOnError } from "../steps/error-holds.js";
import type { Log } from "../transport/log.js";
import type { Actions } from "../transport/wire.js";
import { toBase64 } from "../values/codec.js";
import type { Worker } from "../worker.js";
import { callHandler, reportFailure, reportHold } from "./call.js";
import { failureOf, framesOf, reasonOf } from "./outcome.js";
import { onStrayError } from "./strays.js";

/** How an attempt is to be settled. `park` overrides the outcome. A failure has been reported already. */
export type Verdict = Outcome & { park?: Actions["park"] | undefined; record?: Actions["ack"]["record"] | undefined };

/**
 * Calls a handler. Resolves to nothing if the attempt was interrupted, because the interrupter settles it.
 *
 * A stray error (one that escapes the handler, as from a timer) ends the attempt at once and aborts its signal, because
 * the handler may be waiting for the callback that has thrown.
 */
export function attempt(worker: Worker, ctx: Context, logger: Log): Promise<Verdict | undefined> {
  return new Promise((resolve) => {
    let hasEnded = false;
    const end = (outcome: Outcome) => {
      hasEnded = true;
      const park = ctx.parked && parkFields(ctx.parked);
      const record = park || outcome.failure ? undefined : ctx.entriesWithAck();
      resolve(ctx.cancelled ? undefined : { ...outcome, park, record });
    };
    const fail = (error: unknown) => {
      const failure = failureOf(error);
      failure.permanent ||= ctx.hasFailedForGood;
      if (!hasEnded && !ctx.cancelled && !ctx.parked) reportFailure(logger, ctx, failure, error);
      if (!hasEnded && ctx.parked instanceof HeldOnError) reportHold(logger, ctx, ctx.parked);
      end({ failure });
    };
    onStrayError(ctx, (error) => {
      // When the task parks at a wait, `ctx.signal` aborts the handler's other work. Ignore the resulting abort errors.
      if (ctx.parked?.wait && [error, (Object(error) as Error).cause].includes(ctx.parked)) return;
      if (hasEnded || ctx.cancelled || ctx.parked) logLateError(logger, ctx, error);
      if (hasEnded) return;
      ctx.holdOnError(error);
      fail(error);
      interrupt(ctx, asError(error));
    });
    callHandler(worker, ctx).then((value) => end({ value }), fail);
  });
}

/** Aborts a task's signal. What its listeners throw belongs to that task, whichever code interrupts it. */
export function interrupt(ctx: Context, reason: Error): void {
  runAsTask(ctx, () => ctx.abort(reason));
}

function parkFields({ reason, timeoutMs, defaultAnswer, yesOrNo, wait, isHold }: Parked): Actions["park"] {
  if (wait) return { reason, timeout_ms: timeoutMs, ...wait, ...(isHold && { is_hold: true }) };
  return { reason, timeout_ms: timeoutMs, default_answer: toBase64(defaultAnswer), yes_or_no: yesOrNo };
}

function logLateError(logger: Log, ctx: Context, error: unknown): void {
  const failure = failureOf(error);
  // The message may quote a task's data, so it is escaped.
  const reason = JSON.stringify(reasonOf(failure));
  logger.error(
    `task ${ctx.id} left an unhandled error after attempt ${ctx.attempt} had ended: ${reason}`,
    logFields(ctx),
    framesOf({ ...failure, isRetry: false }),
  );
}
