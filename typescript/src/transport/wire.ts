// The JSON of the HTTP API, as far as this package uses it.

import type { TaskError } from "../errors.js";
import type { Attributes } from "../values/options.js";
import type { ReaderVersion } from "../values/schema-options.js";

export const REASON_LEN_MAX = 1024;

export interface Body {
  text?: string;
  base64?: string;
}

export interface Content extends Body {
  content_type: string;
  allow_large?: boolean;
}

export interface Fault {
  kind: string;
  message: string;
  reason?: string;
}

export interface SchemaTag {
  schema_id?: number;
  schema_version?: number;
}

export interface TopicSchema extends Required<SchemaTag> {
  subject: string;
  type: string;
  /** Absent if the lookup named a subject. */
  is_enforced?: boolean;
}

export interface NewMessage extends Body, SchemaTag {
  key?: string | undefined;
  attributes: Attributes;
}

export interface Decoded {
  contentType?: string;
  /** Typed JSON. */
  json?: string | undefined;
  error?: Error | undefined;
  /** The version that the reader has asked for. It is a number unless the schema could not be fetched. */
  readerVersion?: ReaderVersion | undefined;
}

export interface Stored extends NewMessage {
  id: string;
  publish_time: number;
  producer_name?: string;
  /** Added by this package to a message that names a schema. */
  decoded?: Decoded;
  checkpoint?: string;
  answer?: string;
  idempotency_key?: string;
  /** The length of the step log, if it has entries. */
  steps?: number;
}

export interface Leased extends Stored {
  receipt: string;
  attempt: number;
  lease_ms: number;
  is_last_attempt?: boolean;
  /**
   * Marks a suspect: a task that may have killed a worker, and must run alone. Its lease is on standby, so a crash
   * before its start costs it no attempt.
   */
  runs_alone?: boolean;
  /** Whether the application may get the message only after the broker has confirmed its start. */
  awaits_start?: boolean;
  /** Whether later messages wait for this one, so that its handler must end before it is settled. */
  is_awaited?: boolean;
}

export interface Failure extends TaskError {
  permanent: boolean;
  /**
   * The delay of a `Retry`, or 0 for the queue's backoff. `delayMs` and `isRetry` are not sent as part of the error.
   */
  delayMs?: number;
  /** Whether every error that the handler threw was a `Retry`, an explicit request for another attempt. */
  isRetry?: boolean;
}

/** A worker's entry for the step log. */
export interface NewStep {
  tag: string;
  name: string;
  value?: Content;
  is_failure?: boolean;
  ran_ms?: number;
  /** Tasks for the broker to publish. With `on`, it publishes them only when this task ends in one of those states. */
  spawn?: { topic: string; messages: NewMessage[]; on?: string[]; is_successor?: boolean };
  /** The names of the earlier entries whose deferred tasks must no longer be published. */
  withdraws?: string[];
  fingerprint?: string;
  is_workflow?: boolean;
  is_inserted?: boolean;
}

export interface NewSignal {
  name: string;
  value: Content;
  id: string;
}

export interface NewOutput {
  part: string;
  begin: boolean;
  is_workflow?: boolean;
  /** The output chunks as JSON texts, which are embedded in the request as values, not as strings. */
  chunks: string[];
}

export type Indexed<T> = T & { index: number };

/** What a task appends in one request. */
export interface Entries {
  emit: Indexed<NewOutput>[];
  record: Indexed<NewStep>[];
}

/** Why the broker has refused one task's part of a request. None of that part was applied. */
export interface Refusal {
  type: string;
  message: string;
}

/**
 * When to wake a suspended task: once its step log gets a signal after position `seen`, or once `outcomes` more child
 * tasks have ended.
 */
export interface StepWait {
  seen: number;
  outcomes: number;
  is_hold?: boolean;
}

/** An entry of a step log. Which of the optional fields it has depends on its kind. */
export interface LogEntry {
  position: number;
  kind: string;
  at: number;
  name: string;
  is_failure: boolean;
  index?: number;
  value?: Content;
  tag?: string;
  fingerprint?: string;
  is_workflow?: boolean;
  is_inserted?: boolean;
  on?: string[];
  withdraws?: string[];
  ran_ms?: number;
  attempt?: number;
  id?: string;
  principal?: string;
  topic?: string;
  count?: number;
  children?: string[];
  child?: number;
  task?: string;
  state?: string;
  error?: TaskError;
}

export interface LogPage {
  entries: LogEntry[];
  len: number;
  now: number;
  is_expired: boolean;
}

/** The fields of each kind of settlement, without the receipt. */
export interface Actions {
  /** `record` is stored atomically with the ack. */
  ack: { result?: Content | undefined; record?: Indexed<NewStep>[] };
  nack: { reason: string; delay_ms?: number; error?: Failure };
  extend: { lease_ms: number; status?: string | undefined; checkpoint?: string | undefined };
  park: { reason: string; timeout_ms: number } & ({ default_answer: string; yes_or_no?: boolean } | StepWait);
  append: Entries;
  start: object;
  standby: object;
}

export interface Task {
  id: string;
  subscription: string;
  state: string;
  detail: string;
  worker: string;
  attempts: number;
  status: string;
  root: string;
  parent: string;
  retried_as: string;
  retry_of: string;
  error?: TaskError;
  result?: Content;
  history: { number: number; worker: string; started: number; ended: number; error?: TaskError }[];
  events?: { kind: string; at: number; principal: string; detail: string; worker: string; started: number }[];
  yes_or_no?: boolean;
  held_since?: number;
  wait_id?: string;
  key?: string;
  signals?: string[];
  questions?: { signal: string; text?: string }[];
  has_unnamed_signals?: boolean;
  duplicate_of?: string;
  task_name?: string;
  continued_as?: string;
  first_task?: string;
  untaken_signals?: Record<string, number>;
  is_expired: boolean;
}

export interface Probe {
  has_consumers: boolean;
  result_subscription?: string;
  needs_subscription?: boolean;
  expires_requests?: boolean;
}

export interface TaskList {
  tasks: Task[];
  topics: string[];
  gaps: string[];
  is_truncated: boolean;
  next_cursor?: string;
}
