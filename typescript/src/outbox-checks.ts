// Refuses a task that PostgreSQL could not store, or that no broker would accept. After the commit, a refusal can no
// longer reach the caller. The checks follow the broker's built-in rules, and leave to it what depends on the topic.

import { Refused } from "./errors.js";
import { MESSAGE_TOO_LARGE, TOO_MANY_ATTRIBUTES } from "./transport/reasons.js";
import { byteLength } from "./values/codec.js";
import { type Attributes, PREFIX } from "./values/options.js";

// The broker's limits, in bytes or as a count.
const MESSAGE_LEN_MAX = (4 << 20) - (64 << 10);
const ATTRIBUTES_MAX = 10_000;
const NAME_LEN_MAX = 16 << 10;
const VALUE_LEN_MAX = 1 << 20;
const KEY_LEN_MAX = 512;
const TOPIC_LEN_MAX = 1_024;
const PART_LEN_MAX = 255;
/** The latest allowed delivery time: the end of the year 2199. */
const TIME_MS_MAX = 7_258_118_399_999;
/** The longest allowed duration: 100 years. */
const DURATION_MS_MAX = 36_525 * 86_400_000;

/** The most bytes that an encoded attribute takes beyond its name and value. */
const ATTRIBUTE_OVERHEAD = 12;
/** Bytes for what the relay adds: `outbox-id`, the publish time and the schema. */
const RELAY_OVERHEAD = 256;

type Check = (value: string) => boolean;

function isNumber(low: number, high: number): Check {
  return (value) => /^\+?\d+$/.test(value) && Number(value) >= low && Number(value) <= high;
}

const isCount = isNumber(1, 2 ** 32 - 1);

function isRate(value: string): boolean {
  return isCount(/^([^/]*)\/(?:0*[1-9]\d*)?\s*(?:ms|[smhd])\s*$/.exec(value)?.[1] ?? "");
}

const RULES = new Map<string, [option: string, isValid: Check, required: string]>([
  [
    `${PREFIX}priority`,
    ["priority", (value) => /^(urgent|high|normal|bulk)$/.test(value), "urgent, high, normal or bulk"],
  ],
  [`${PREFIX}fairness-key`, ["key", (value) => byteLength(value) <= KEY_LEN_MAX, `at most ${KEY_LEN_MAX} bytes`]],
  [`${PREFIX}fairness-weight`, ["weight", isCount, "a positive whole number"]],
  [`${PREFIX}concurrency`, ["concurrency", isCount, "a positive whole number"]],
  [`${PREFIX}rate`, ["rate", isRate, "a rate, such as 10/s, 500/m or 1/5s"]],
  [`${PREFIX}dedup-key`, ["dedup", Boolean, "text that is not empty"]],
  [`${PREFIX}dedup-keep`, ["keep", (value) => /^(first|latest|once_more)$/.test(value), "first, latest or once_more"]],
  [`${PREFIX}dedup-window-ms`, ["dedupWindow", isNumber(0, DURATION_MS_MAX), "at most 100 years"]],
  [`${PREFIX}delay-ms`, ["delay", isNumber(0, DURATION_MS_MAX), "at most 100 years"]],
  [`${PREFIX}expires-in-ms`, ["expires", isNumber(0, DURATION_MS_MAX), "at most 100 years"]],
  [`${PREFIX}deliver-at-ms`, ["delay` or `at", isNumber(0, TIME_MS_MAX), "a time before the year 2200"]],
  [`${PREFIX}expires-at-ms`, ["expires", isNumber(0, 2 ** 64), "a time"]],
]);

/** Returns the length in bytes of well-formed text that PostgreSQL can store. */
export function storedLength(what: string, text: string): number {
  if (text.includes("\0"))
    throw new Refused(
      `${what} contains a NUL character, which PostgreSQL cannot store; remove it, or move it into the data`,
    );
  return byteLength(text);
}

/** Refuses an invalid topic name. `topicName` must have expanded the name already. */
export function checkTopic(topic: string): void {
  if (storedLength("the topic's name", topic) > TOPIC_LEN_MAX)
    throw new Refused(`the topic's name has more than ${TOPIC_LEN_MAX} bytes`);
  // Accept all non-ASCII characters here. The broker decides which of them are letters.
  if (!/^(\/[-.\w\u0080-\uffff]+){2,}$/.test(topic)) {
    const form = "write /namespace/topic, with letters, digits, `_`, `-` and `.`";
    throw new Refused(`${JSON.stringify(topic)} is not a topic name; ${form}`);
  }
  if (topic.split("/").some((part) => byteLength(part) > PART_LEN_MAX))
    throw new Refused(`topic ${topic} has a part of more than ${PART_LEN_MAX} bytes`);
}

/** Refuses a task that is too large, or has invalid attributes. */
export function checkTask(topic: string, payloadLength: number, attributes: Attributes): void {
  const entries = Object.entries(attributes);
  if (entries.length >= ATTRIBUTES_MAX)
    throw new Refused(
      `a task for ${topic} has ${entries.length} attributes; at most ${ATTRIBUTES_MAX - 1} are allowed`,
      "invalid",
      TOO_MANY_ATTRIBUTES,
    );
  // The fairness key counts twice towards the size, because it is also stored as the routing key.
  let size = payloadLength + RELAY_OVERHEAD + byteLength(attributes[`${PREFIX}fairness-key`] ?? "");
  for (const [name, value] of entries) size += checkedLength(name, value) + ATTRIBUTE_OVERHEAD;
  if (size > MESSAGE_LEN_MAX) {
    throw new Refused(
      `a task for ${topic} has about ${size} bytes, and the largest max_message_size is ${MESSAGE_LEN_MAX}; ` +
        "store the data elsewhere, and send a reference",
      "invalid",
      MESSAGE_TOO_LARGE,
    );
  }
  if (Number(attributes[`${PREFIX}deliver-at-ms`]) >= Number(attributes[`${PREFIX}expires-at-ms`]))
    throw new Refused("the task would expire before its delay ends, and so never run; make `expires` later");
}

function checkedLength(name: string, value: string): number {
  const nameLength = storedLength("the name of an attribute", name);
  if (nameLength > NAME_LEN_MAX)
    throw new Refused(`the name of an attribute has ${nameLength} bytes; at most ${NAME_LEN_MAX} are allowed`);
  const valueLength = storedLength(`attribute \`${name}\``, value);
  if (valueLength > VALUE_LEN_MAX)
    throw new Refused(`attribute \`${name}\` has ${valueLength} bytes; at most ${VALUE_LEN_MAX} are allowed`);
  const [option, isValid, required] = RULES.get(name) ?? [];
  if (isValid && !isValid(value))
    throw new Refused(
      `\`${option}\` (attribute \`${name}\`) is ${JSON.stringify(value.slice(0, 80))}; it must be ${required}`,
    );
  return nameLength + valueLength;
}
