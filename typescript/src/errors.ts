// The package's errors. Their names are spelled out, because minifiers rename classes.

export class DanubeError extends Error {
  override name = "DanubeError";
}

/** The call is invalid or not allowed, and would be refused again. `kind` is that of the HTTP API. */
export class Refused extends DanubeError {
  override name = "Refused";

  constructor(
    message: string,
    readonly kind = "invalid",
    readonly reason?: string,
  ) {
    super(message);
  }
}

/** A transient failure, after which the package retries. */
export class Unavailable extends DanubeError {
  override name = "Unavailable";
}

export class TimeoutError extends DanubeError {
  override name = "TimeoutError";
}

/** The task no longer belongs to this attempt. */
export class LeaseLost extends DanubeError {
  override name = "LeaseLost";
}

/** The topic has no consumer, so the request was not published. */
export class NoResponder extends DanubeError {
  override name = "NoResponder";
}

/** The request was cancelled, or its lease ended. It may still run. */
export class ResponderLost extends DanubeError {
  override name = "ResponderLost";
}

/** The handler of a request threw an error. */
export class RequestFailed extends DanubeError {
  override name = "RequestFailed";
}

/** Thrown by a handler to fail its task without a retry. */
export class PermanentError extends DanubeError {
  override name = "PermanentError";
}

/** A payload does not match its schema, its content type or the requested type. */
export class InvalidPayload extends PermanentError {
  override name = "InvalidPayload";
}

/** The error with which an attempt failed. `type` is empty if no worker reported one. */
export interface TaskError {
  type: string;
  message: string;
  traceback: string;
  /** The name of the step that threw the error, if any. */
  step?: string;
}

/** The task ended without a result. */
export class TaskFailed extends DanubeError {
  override name = "TaskFailed";
  readonly type: string;
  readonly traceback: string;

  constructor(
    message: string,
    readonly task: string,
    readonly state: string,
    override readonly cause: TaskError,
    /** The id of the task that runs instead of a duplicate. */
    readonly duplicateOf?: string,
  ) {
    super(message);
    this.type = cause.type;
    this.traceback = cause.traceback;
  }
}

/** The task has finished, and its result is no longer kept. */
export class ResultExpired extends DanubeError {
  override name = "ResultExpired";
}

/**
 * A step has used up its retries or thrown a `PermanentError`, or its value cannot be stored. The step log records the
 * failure.
 */
export class StepFailed extends PermanentError {
  override name = "StepFailed";
  /** The stack trace of the last try. Empty for a step without a retry policy. */
  readonly traceback: string;
  readonly tries: number;

  constructor(
    readonly step: string,
    readonly type: string,
    /** The message of the recorded error. */
    readonly reason: string,
    cause?: unknown,
    { traceback = "", tries = 1 } = {},
  ) {
    super(`step ${JSON.stringify(step)} failed: ${type}: ${reason}`, cause === undefined ? undefined : { cause });
    this.traceback = traceback;
    this.tries = tries;
  }
}

/**
 * A step or another durable call was not recorded, because of a limit, a permission or a misuse. `type`
 * says which.
 */
export class StepRefused extends PermanentError {
  override name = "StepRefused";

  constructor(
    readonly step: string,
    readonly type: string,
    message: string,
  ) {
    super(`step ${JSON.stringify(step)} was refused: ${type}: ${message}`);
  }
}

/** No signal has come in time for a wait without a default. */
export class WaitTimeout extends PermanentError {
  override name = "WaitTimeout";

  constructor(readonly step: string) {
    super(`the wait for ${JSON.stringify(step)} has timed out`);
  }
}

/** A joined child has ended without a result. Like a `PermanentError`, it fails the parent without a retry. */
export class ChildFailed extends TaskFailed {
  override name = "ChildFailed";

  constructor(
    message: string,
    readonly step: string,
    task: string,
    state: string,
    cause: TaskError,
  ) {
    super(message, task, state, cause);
  }
}

/** A chunk, or the whole output of the task, is above its limit. */
export class OutputTooLarge extends PermanentError {
  override name = "OutputTooLarge";
}

/** Thrown by `ctx.park` to leave the handler. The task is parked even if the handler catches it. */
export class Parked extends Error {
  override name = "Parked";
  readonly isHold: boolean = false;
  /**
   * Set if the task waits for its step log.
   * @internal
   */
  wait: { seen: number; outcomes: number } | undefined;

  constructor(
    readonly reason: string,
    readonly timeoutMs: number,
    readonly defaultAnswer: Uint8Array,
    readonly yesOrNo = false,
  ) {
    super(reason);
  }
}

/**
 * The replay of a workflow has diverged from its step log. The task is on hold until matching code is deployed, or an
 * operator intervenes.
 */
export class Held extends Parked {
  override name = "Held";
  override readonly isHold = true;
}

const CAUSES_MAX = 100;
const blamedSteps = new WeakMap<object, string>();

/** Remembers which step has thrown an error, for errors that are not recorded in the step log. */
export function blameStep(thrown: unknown, step: string): void {
  blamedSteps.set(Object(thrown) as object, step);
}

/** Returns the step from which an error or one of its causes comes. */
export function stepOf(thrown: unknown): string | undefined {
  for (const error of causesOf(thrown)) {
    const isRecorded = error instanceof StepFailed || error instanceof WaitTimeout || error instanceof ChildFailed;
    const step = isRecorded ? error.step : blamedSteps.get(error as object);
    if (step) return step;
  }
  return undefined;
}

/** Returns a thrown value with its causes and aggregated errors, the nearest first. */
export function causesOf(thrown: unknown): unknown[] {
  const found = new Set([thrown]);
  for (const error of found) {
    if (found.size > CAUSES_MAX) break;
    if (error instanceof Error) found.add(error.cause);
    if (error instanceof AggregateError) error.errors.forEach((each) => found.add(each));
  }
  return [...found];
}

export function isPermanent(thrown: unknown): boolean {
  if (thrown instanceof AggregateError) return (thrown.errors as unknown[]).some(isPermanent);
  return thrown instanceof PermanentError || thrown instanceof ChildFailed;
}

export function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown), { cause: thrown });
}
