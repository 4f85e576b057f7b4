// Tells a broker's responses from those of a proxy or another service. No header does that, so it goes by their form.

import { type DanubeError, Refused, Unavailable } from "../errors.js";
import type { Fault } from "./wire.js";

type Fields = Record<string, unknown>;

/** The part of a `Response` that the client uses. */
export interface HttpResponse extends Pick<Response, "ok" | "status" | "url" | "body" | "text"> {
  readonly headers: { get(name: string): string | null; keys(): Iterable<string> };
}

/** Up to this request size, a status 413 is not attributed to a proxy's size limit, because none is that low. */
const SMALL_REQUEST_LEN = 1024;
const KINDS =
  /^(invalid|unauthenticated|denied|not_found|already_exists|precondition|exhausted|internal|unsupported|retry)$/;

const hasMessages = ({ messages }: Fields) => isListOf(messages, (each) => "id" in each && "attributes" in each);
const hasResults = ({ results }: Fields) => isListOf(results, (each) => typeof each.id === "string" || !!faultOf(each));
const hasConverted = ({ type, results }: Fields) => typeof type === "string" && isListOf(results);

/** Checks for the response fields that a broker always sends, by the last word of the route. */
const FORMS: Record<string, (answer: Fields) => boolean> = {
  attach: ({ topics }) => Array.isArray(topics),
  batch: hasResults,
  brokers: ({ brokers }) => Array.isArray(brokers),
  cancel: ({ interrupted }) => typeof interrupted === "number",
  decode: hasConverted,
  encode: hasConverted,
  pause: ({ is_paused }) => typeof is_paused === "boolean",
  probe: ({ has_consumers }) => typeof has_consumers === "boolean",
  publish: ({ entries }) => isListOf(entries, (each) => hasResults(each) || !!faultOf(each)),
  pull: hasMessages,
  receive: hasMessages,
  resolve: ({ task, first_task }) => typeof task === "string" && typeof first_task === "string",
  results: ({ tasks, unknown }) => isListOf(tasks) && Array.isArray(unknown),
  resume: ({ subscriptions }) => Array.isArray(subscriptions),
  retry: ({ new_task, warnings }) => typeof new_task === "string" && Array.isArray(warnings),
  schedule: (answer) => "next" in answer,
  schedules: ({ schedules }) => isListOf(schedules),
  schema: (answer) => "schema_id" in answer && "subject" in answer,
  settle: ({ stale }) => Array.isArray(stale),
  start: ({ task, is_new }) => typeof task === "string" && typeof is_new === "boolean",
  steps: ({ entries, len }) => isListOf(entries) && typeof len === "number",
  tasks: ({ tasks, gaps }) => isListOf(tasks) && Array.isArray(gaps),
  token: ({ token }) => typeof token === "string",
  unfinished: ({ tasks, next }) => isListOf(tasks) && typeof next === "string",
};

/** A proxy has refused a request for its size, so no broker has seen it. */
export class TooLarge extends Refused {}

/** Something has answered in place of the broker. The request may still have reached the broker. */
export class Foreign extends Unavailable {
  constructor(
    message: string,
    readonly status: number,
  ) {
    super(message);
  }

  /** Whether the HTTP status suggests that the client has the wrong address for the broker. */
  get isFinal(): boolean {
    return this.status >= 300 && isFinalStatus(this.status);
  }
}

/** Returns the JSON of a broker's successful response, or nothing for an event stream. Throws `Foreign` for any other. */
export async function answerOf(path: string, response: HttpResponse): Promise<unknown> {
  // The last word of the path identifies the route.
  const route = /(\w+)(\?|$)/.exec(path)?.[1] ?? "";
  if (route === "output" && response.status === 204 && isUncached(response)) return undefined;
  if (route === "events" || route === "output") {
    if (response.headers.get("content-type")?.includes("text/event-stream") || isHandMade(response)) return undefined;
    await response.body?.cancel();
    throw foreign(response);
  }
  const answer = parse(await response.text());
  if (!isObject(answer)) throw foreign(response);
  const hasForm = FORMS[route]?.(answer) ?? (!Object.keys(answer).length || hasHeadersOfBroker(response));
  if (!hasForm && !isHandMade(response)) throw foreign(response);
  return answer;
}

/** Returns the broker's fault in an unsuccessful response, or else the error that describes the response. */
export async function failureOf(
  url: string,
  body: string | undefined,
  response: HttpResponse,
): Promise<Fault | DanubeError> {
  const fault = faultOf(parse(await response.text().catch(() => "")));
  if (fault) return fault;
  const { status } = response;
  const size = status === 413 ? new Blob([body ?? ""]).size : 0;
  if (size > SMALL_REQUEST_LEN) {
    const remedy = "send a reference to the data, or raise the proxy's limit (client_max_body_size in nginx)";
    return new TooLarge(`${size} bytes are too large for the proxy ${serverOf(response)} at ${url}; ${remedy}`);
  }
  const isFinal = isHandMade(response) && isFinalStatus(status);
  return isFinal ? new Refused(`${url} responded with status ${status}`) : foreign(response);
}

function isFinalStatus(status: number): boolean {
  return status < 500 && status !== 408 && status !== 429;
}

function foreign(response: HttpResponse): Foreign {
  const type = printable(response.headers.get("content-type")) || "no content type";
  const answer = `${serverOf(response)} answered in its place with HTTP status ${response.status} (${type})`;
  return new Foreign(
    `${answer}; if that lasts, check that it is the broker's HTTP address and scheme`,
    response.status,
  );
}

/**
 * Returns whether the application's `fetch` has constructed the response, as a mock does. Its form is then not checked.
 */
function isHandMade({ headers, url }: HttpResponse): boolean {
  return !url && [...headers.keys()].every((name) => name === "content-type");
}

function hasHeadersOfBroker(response: HttpResponse): boolean {
  return !!response.headers.get("x-content-type-options") && isUncached(response);
}

function isUncached({ headers }: HttpResponse): boolean {
  return !!headers.get("cache-control")?.includes("no-store");
}

function serverOf({ headers }: HttpResponse): string {
  return printable(headers.get("server") ?? headers.get("via")) || "another server";
}

function printable(header: string | null): string {
  return (header ?? "").slice(0, 60).replace(/[^ -~]/g, "?");
}

function faultOf(answer: unknown): Fault | undefined {
  const error = isObject(answer) ? answer.error : undefined;
  const isFault = isObject(error) && typeof error.message === "string" && KINDS.test(String(error.kind));
  return isFault ? (error as unknown as Fault) : undefined;
}

function parse(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

function isObject(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function isListOf(list: unknown, isItem: (item: Fields) => boolean = () => true): boolean {
  return Array.isArray(list) && list.every((item) => isObject(item) && isItem(item));
}
