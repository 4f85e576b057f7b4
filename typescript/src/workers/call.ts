// The one place that calls a handler, and the one that reports a failed attempt. Child processes use them too.

import type { Context } from "../context.js";
import { endCurrentTask, logFields, runAsTask } from "../current.js";
import { flushLogs, flushMetrics, flushSpans, registeredSdk } from "../messaging/opentelemetry.js";
import { inProcessSpan } from "../messaging/tracing.js";
import { handlerMiddleware } from "../middleware.js";
import { sentry } from "../sentry.js";
import type { HeldOnError } from "../steps/error-holds.js";
import { afterReading, Deferred } from "../transport/async.js";
import type { Log } from "../transport/log.js";
import type { Failure } from "../transport/wire.js";
import type { Worker } from "../worker.js";
import { failureOf, framesOf, reasonOf } from "./outcome.js";

const FLUSH_MS = 2_000;

/** Calls a handler as the current task, within its span, Sentry scope and middleware. */
export function callHandler(worker: Worker, ctx: Context): Promise<unknown> {
  // Set the workflow's policy before the middleware runs, because a middleware may have steps too.
  ctx.workflow = worker.policy;
  const inMiddleware = () => handlerMiddleware.run(ctx, () => ctx.leavable(() => worker(ctx)));
  const handle = () => ctx.drive(worker.subscription, handlerMiddleware.isEmpty ? () => worker(ctx) : inMiddleware);
  const inScope = (traceId?: string) => (sentry ? sentry.inScope(ctx, handle, traceId) : handle());
  return runAsTask(ctx, async () => {
    const sdk = registeredSdk();
    try {
      return await (sdk ? inProcessSpan(sdk, worker, ctx, inScope) : inScope());
    } finally {
      endCurrentTask();
    }
  });
}

/** Logs a failed attempt, and reports a final one to Sentry. Call it once per attempt. */
export function reportFailure(logger: Log, ctx: Context, failure: Failure, thrown?: unknown): void {
  const isFinal = failure.permanent || ctx.isLastAttempt;
  report(ctx, () => logFailure(logger, ctx, failure), isFinal ? { failure, thrown } : undefined);
}

/**
 * Logs the error for which a task is held. Held tasks are delivered again and again, so each type of error gets a stack
 * trace and a Sentry event only once a minute.
 */
export function reportHold(logger: Log, ctx: Context, { reason, cause }: HeldOnError): void {
  const failure = failureOf(cause);
  const subject = `error ${failure.type}`;
  const isNew = !ctx.workflow?.recentHolds.has(subject);
  ctx.workflow?.recentHolds.add(subject);
  const frames = isNew ? framesOf(failure) : [];
  const log = () => logger.error(`task ${ctx.id} is held: it ${reason}`, logFields(ctx), frames);
  report(ctx, log, isNew ? { failure, thrown: cause } : undefined);
}

/** Calls `log` within the task's Sentry scope, after it has sent `captured` there. */
function report(ctx: Context, log: () => void, captured: { failure: Failure; thrown: unknown } | undefined): void {
  const reporter = sentry;
  const captureAndLog = () => {
    if (captured) reporter?.capture(ctx, captured.failure, captured.thrown);
    reporter?.muted(log);
  };
  try {
    runAsTask(ctx, () => (reporter ? reporter.inScope(ctx, captureAndLog) : log()));
  } catch {
    // A logger that throws must not keep the attempt from ending.
  }
}

function logFailure(logger: Log, ctx: Context, failure: Failure): void {
  const suffix = failure.permanent ? ", and will not be retried" : "";
  // The message may quote a task's data, so it is escaped.
  const reason = JSON.stringify(reasonOf(failure));
  const frames = framesOf(failure);
  const level = failure.isRetry && !ctx.isLastAttempt ? "warn" : "error";
  logger[level](`task ${ctx.id} failed at attempt ${ctx.attempt}${suffix}: ${reason}`, logFields(ctx), frames);
}

/** Waits a few seconds at most, until reports, spans, metrics and logs are sent. Call it before the process exits. */
export async function flushReports(logger: Log): Promise<void> {
  const flushEvents = async () => sentry?.sdk.flush(FLUSH_MS);
  const isInTime = new Deferred<boolean>();
  isInTime.onEnd(afterReading(FLUSH_MS, () => isInTime.resolve(false)));
  void Promise.allSettled([flushEvents(), flushSpans(), flushMetrics(), flushLogs()]).then(() =>
    isInTime.resolve(true),
  );
  if (await isInTime.promise) return;
  logger.warn(`telemetry was not sent within ${FLUSH_MS / 1000} s; to wait longer, flush it in a beforeExit listener`);
}
