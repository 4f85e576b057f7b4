// Carries out `ctx.ask`: records the question, runs `notify`, and waits for the answer.

import { StepRefused } from "../errors.js";
import { byteLength } from "../values/codec.js";
import { type Duration, millis } from "../values/duration.js";
import { randomHex } from "../values/names.js";
import { checkNames, checkText, type Optional } from "../values/options.js";
import type { Steps } from "./calls.js";
import type { StepOptions } from "./function.js";
import { warningOfLongText } from "./park-reasons.js";
import { approvalIn, NOTIFY_SUFFIX, SIGNAL_PREFIX, TARGET, TEXT_LEN_MAX } from "./questions.js";
import { checkName } from "./tracker.js";
import { checkTryOptions } from "./tries.js";

/** With this length in bytes, the name of the wait fits the limit on names too. */
const NAME_LEN_MAX = 150;
/** Gives the step of every question the same target, whatever a minifier does. */
const QUESTION_FUNCTION = Object.defineProperty(() => undefined, "name", { value: TARGET });

export type AskOptions = Optional<{
  /** Runs as a step once the question is recorded, and gets the name of the signal to answer with. */
  notify: (signal: string) => unknown;
  /** The options of the step that runs `notify`. */
  notifyOptions: Pick<StepOptions, "retries" | "backoff" | "timeout" | "strict">;
  timeout: Duration;
  /** The answer after `timeout`. Without it, `WaitTimeout` is thrown. */
  default: boolean;
}>;

/**
 * `durable` makes one durable call of the handler.
 * @internal
 */
export async function ask(
  steps: Steps,
  durable: <R>(call: () => Promise<R>) => Promise<R>,
  { name, text, options }: { name: string; text: string; options: AskOptions },
): Promise<boolean> {
  checkQuestion(name, text, options);
  const { log, host, owner } = steps.run;
  if (!owner.workflow())
    throw new StepRefused(name, "Invalid", "`ask` needs a workflow; use workflow() instead of worker()");
  const { notify, notifyOptions = {}, timeout, default: fallback } = options;
  if (notify) steps.repeatedQuestions.add(host, name, text, notify);

  const make = () => {
    const warning = warningOfLongText(name, text);
    if (warning) host.warn(warning);
    return { signal: SIGNAL_PREFIX + randomHex(16), question: text };
  };
  const value = await durable(() => steps.functions.step(name, make, { args: [text] }, QUESTION_FUNCTION));
  const signal = log.path.questions.open(name, value, text);

  if (notify) {
    // The signal is left out of the fingerprint, because a retry that asks again has another.
    const run = async () => {
      await notify(signal);
    };
    await durable(() => steps.functions.step(name + NOTIFY_SUFFIX, run, notifyOptions, notify));
  }

  const wait = `${name}/${signal}`;
  const waitOptions = { timeout, ...(fallback !== undefined && { default: fallback }) };
  const isApproved = approvalIn(await durable(() => steps.waits.wait([signal], waitOptions, (got) => got.value, wait)));
  if (isApproved === undefined)
    host.warn(`task ${owner.id} rejects ${JSON.stringify(name)}, because its answer is neither yes nor no`);
  return isApproved ?? false;
}

function checkQuestion(name: string, text: string, options: AskOptions): void {
  checkName(name);
  if (byteLength(name) > NAME_LEN_MAX)
    throw new StepRefused(name, "Invalid", `the name of a question has 1 to ${NAME_LEN_MAX} bytes`);
  checkText("a question", text);
  if (!text || byteLength(text) > TEXT_LEN_MAX)
    throw new StepRefused(name, "Invalid", `the text of a question has 1 to ${TEXT_LEN_MAX} bytes`);
  checkNames(options, ["notify", "notifyOptions", "timeout", "default"]);
  const { notify, notifyOptions = {}, timeout, default: fallback = false } = options;
  if (timeout !== undefined) millis(timeout);
  if (typeof fallback !== "boolean") throw new TypeError("the default of a yes-or-no question must be true or false");
  if ((notify !== undefined || options.notifyOptions) && typeof notify !== "function")
    throw new TypeError("`notify` is a function that takes the name of the signal");
  checkNames(notifyOptions, ["retries", "backoff", "timeout", "strict"]);
  checkTryOptions(notifyOptions);
  if (typeof (notifyOptions.strict ?? false) !== "boolean") throw new TypeError("`strict` is true or false");
}
