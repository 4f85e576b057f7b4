// Says why a task parks. The broker parses the names of signals and the texts of questions in it, so they are whole
// JSON.

import { byteLength } from "../values/codec.js";
import { isFirst } from "./once.js";
import type { RecordedQuestion } from "./questions.js";
import type { Need } from "./replay.js";

/** The broker keeps this many bytes. Names leave some of them for a count of the omitted ones. */
const REASON_LEN_MAX = 1_024;
const NAMES_LEN_MAX = 1_000;
const TEXT_LEN_MAX = 600;

type Questions = ReadonlyMap<string, RecordedQuestion>;

export function reasonOf(needs: readonly Need[], questions: Questions): string {
  const signals = new Set(needs.flatMap((need) => need.signals ?? []));
  if (signals.size) return awaitingSignals([...signals], questions);
  const { step, children, isBackoff } = needs.find((need) => need.children) ?? needs[0] ?? {};
  if (isBackoff) return `retrying step ${JSON.stringify(step)}`;
  if (!children) return `sleeping in ${JSON.stringify(step)}`;
  return `waiting for ${children} ${children === 1 ? "child" : "children"} of ${JSON.stringify(step)}`;
}

/** Returns a warning if listings cut the text of a question, once for each name. */
export function warningOfLongText(name: string, text: string): string | undefined {
  if (byteLength(JSON.stringify(text)) <= TEXT_LEN_MAX || !isFirst("long question", name)) return undefined;
  return `listings cut the question ${JSON.stringify(name)} at ${TEXT_LEN_MAX} bytes; shorten it, or put what is approved first`;
}

function awaitingSignals(signals: string[], questions: Questions): string {
  const asked = signals.flatMap((signal) => questions.get(signal) ?? []);
  const others = signals.filter((signal) => !questions.has(signal));
  const [first, ...later] = asked;
  const firstText = first ? `; asks ${shortened(first.text)}` : "";
  const names = listed([...asked.map(({ signal }) => signal), ...others], NAMES_LEN_MAX - byteLength(firstText));
  let reason = names + firstText;
  for (const { signal, text } of later) {
    const longer = `${reason}, ${shortened(text)}`;
    if (!names.includes(signal) || byteLength(longer) > REASON_LEN_MAX) break;
    reason = longer;
  }
  return reason;
}

/** Returns the JSON of a question's text. If that is too long, the text is cut and ends with an ellipsis. */
function shortened(text: string): string {
  const whole = JSON.stringify(text);
  if (byteLength(whole) <= TEXT_LEN_MAX) return whole;
  let room = TEXT_LEN_MAX - byteLength('"…"');
  let kept = "";
  for (const character of text) {
    room -= byteLength(JSON.stringify(character)) - '""'.length;
    if (room < 0) break;
    kept += character;
  }
  return JSON.stringify(`${kept}…`);
}

/** Lists the awaited signals. Those that do not fit are replaced by a count. */
function listed(names: string[], lenMax: number): string {
  let text = "waiting for signal ";
  let separator = "";
  let omitted = 0;
  for (const name of names) {
    const longer = text + separator + JSON.stringify(name);
    if (byteLength(longer) <= lenMax) {
      text = longer;
      separator = " or ";
    } else omitted++;
  }
  return omitted ? `${text}${separator}${omitted} more` : text;
}
