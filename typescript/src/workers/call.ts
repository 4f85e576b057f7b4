// The one place that calls a handler, and the one that reports a failed attempt. Child processes use them too.

import type { Context } from "../context.js";
import { endCurrentTask, logFields, runAsTask } from "../current.js";
import { registeredSdk } from "../messaging/opentelemetry.js";
import { inProcessSpan } from "../messaging/tracing.js";
import { handlerMiddleware } from "../middleware.js";
import { sentry } from "../sentry.js";
import { afterReading } from "../transport/async.js";
import type { Logger } from "../transport/transport.js";
import type { Failure } from "../transport/wire.js";
import type { Worker } from "../worker.js";
import { framesOf, reasonOf } from "./outcome.js";

const FLUSH_MS = 2_000;

/** Calls a handler as the current task, within its span, Sentry scope and middleware. */
export function callHandler(worker: Worker, ctx: Context): Promise<unknown> {
  // A middleware may have steps too.
  ctx.workflow = worker.policy;
  const inMiddleware = () => handlerMiddleware.run(ctx, () => ctx.leavable(() => worker(ctx)));
  const handle = () => ctx.drive(worker.subscription, handlerMiddleware.isEmpty ? () => worker(ctx) : inMiddleware);
  const inScope = () => (sentry ? sentry.inScope(ctx, handle) : handle());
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
export function reportFailure(logger: Logger, ctx: Context, failure: Failure, thrown?: unknown): void {
  const reporter = sentry;
  const log = () => logFailure(logger, ctx, failure);
  const report = () => {
    if (failure.permanent || ctx.isLastAttempt) reporter?.capture(ctx, failure, thrown);
    reporter?.muted(log);
  };
  try {
    runAsTask(ctx, () => (reporter ? reporter.inScope(ctx, report) : log()));
  } catch {
    // A logger or an SDK that throws must not keep the attempt from ending.
  }
}

function logFailure(logger: Logger, ctx: Context, failure: Failure): void {
  const suffix = failure.permanent ? ", and will not be retried" : "";
  // The message may quote a task's data, so it is escaped.
  const reason = JSON.stringify(reasonOf(failure));
  const frames = framesOf(failure);
  const level = failure.isRetry && !ctx.isLastAttempt ? "warn" : "error";
  logger[level](`task ${ctx.id} failed at attempt ${ctx.attempt}${suffix}: ${reason}${frames}`, logFields(ctx));
}

/** Waits a few seconds at most, until reports and spans are sent. Call it before the process exits. */
export function flushReports(): Promise<void> {
  const flushes = [
    async () => sentry?.sdk.flush(FLUSH_MS),
    async () => registeredSdk()?.trace.getDelegate?.().forceFlush?.(),
  ];
  return new Promise((resolve) => {
    const cancelTimer = afterReading(FLUSH_MS, resolve);
    void Promise.allSettled(flushes.map((flush) => flush())).then(() => {
      cancelTimer();
      resolve();
    });
  });
}
