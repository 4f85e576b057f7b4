// Parses durations, times and rates, in the forms of the command line.

/** Text such as "500ms", "5 min", "1h30m" or "PT30S", or a number of **seconds**. */
export type Duration = number | string;
/** A date, ISO 8601 text (UTC if it has no zone), or text such as "now", "+30s" or "1h ago". */
export type Time = Date | string;

const UNITS = new Map(
  Object.entries({
    "ms msec msecs millis millisecond milliseconds": 1,
    "s sec secs second seconds": 1_000,
    "m min mins minute minutes": 60_000,
    "h hr hrs hour hours": 3_600_000,
    "d day days": 86_400_000,
    "w wk wks week weeks": 604_800_000,
  }).flatMap(([names, ms]) => names.split(" ").map((name) => [name, ms] as const)),
);
const NUMBER = String.raw`(?:\d+(?:\.\d+)?|\.\d+)`;
const TERM = new RegExp(String.raw`(${NUMBER})\s*([a-z]+)[\s,]*(?:and (?=[\d.]))?`, "gy");
const ISO_DURATION = new RegExp(`^p(?:${NUMBER}[wd])*(?:t(?:${NUMBER}[hms])+)?$`);
const ISO_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d:?\d\d)?)?$/;
const RATE = new RegExp(String.raw`^(${NUMBER})\s*(?:/|\sper\s)\s*(.*[a-z])$`, "i");

/** Returns whole milliseconds, rounded up. A negative number, such as the time until a past deadline, counts as 0. */
export function millis(duration: Duration): number {
  const exact = typeof duration === "string" ? parse(duration) : Number.isFinite(duration) ? 1000 * duration : NaN;
  // Without the first rounding, 1.1 hours would gain a millisecond.
  const ms = Math.max(0, Math.ceil(Number(exact.toPrecision(15))));
  if (!Number.isSafeInteger(ms)) {
    throw new RangeError(`"${duration}" is not a duration; write for example 30s, 5 min, 1h30m, 1.5h, 2w or PT30S`);
  }
  return ms;
}

function parse(given: string): number {
  let text = given.trim().toLowerCase();
  if (/^[\d.]+\s*M$/.test(given.trim()) || /\d\s*(mo|y)|^p[^t]*m/.test(text)) {
    throw new RangeError(`"${given}" is ambiguous: months and years vary in length; write min, days or weeks`);
  }
  if (/^[\d.]+$/.test(text)) text += "s";
  else if (ISO_DURATION.test(text)) text = text.slice(1).replace("t", "");
  if (!text || text.replace(TERM, "")) return NaN;
  return [...text.matchAll(TERM)].reduce(
    (sum, [, count, unit = ""]) => sum + Number(count) * (UNITS.get(unit) ?? NaN),
    0,
  );
}

export function unixMs(time: Time): number {
  const ms = typeof time === "string" ? parseTime(time.trim()) : time instanceof Date ? time.getTime() : NaN;
  if (Number.isNaN(ms)) {
    throw new RangeError(`"${String(time)}" is not a time; pass a Date, or text such as 2027-03-01T09:30:00Z or +1h`);
  }
  return Math.max(0, ms);
}

/** Converts a duration from now, or a point in time, to Unix milliseconds. */
export function expiryMs(expires: Duration | Time): number {
  if (expires instanceof Date) return unixMs(expires);
  const time = typeof expires === "string" ? parseTime(expires.trim()) : NaN;
  return Number.isNaN(time) ? Date.now() + millis(expires) : Math.max(0, time);
}

/** Returns the duration of a time such as "+1h", in milliseconds. */
export function aheadMs(time: unknown): number | undefined {
  return typeof time === "string" && time.trim().startsWith("+") ? millis(time.trim().slice(1)) : undefined;
}

/** Returns `expires` in milliseconds, unless it is a fixed point in time. */
export function lifetimeMs(expires: Duration | Time): number | undefined {
  if (expires instanceof Date) return undefined;
  return typeof expires === "string" && !Number.isNaN(parseTime(expires.trim())) ? aheadMs(expires) : millis(expires);
}

function parseTime(text: string): number {
  const relative = /^(?:now|\+(.+)|-(.+)|(.+) ago)$/i.exec(text);
  if (relative) return Date.now() + millis(relative[1] ?? 0) - millis(relative[2] ?? relative[3] ?? 0);
  const [, day = "", clock = "00:00", zone = "Z"] = ISO_TIME.exec(text.toUpperCase()) ?? [];
  // `Date` would turn 30 February into a day in March.
  return new Date(day).getUTCDate() === Number(day.slice(8)) ? Date.parse(`${day}T${clock}${zone}`) : NaN;
}

/** Rewrites a rate such as `10/min` in the form that messages carry. Other text is left for the broker to judge. */
export function storedRate(given: string): string {
  const text = given.trim();
  const [, count, period] = RATE.exec(text) ?? [];
  if (!count || !period || /^\d+\/\d*(ms|[smhd])$/.test(text)) return text;
  const scale = 10 ** (count.split(".")[1]?.length ?? 0);
  const whole = Number(count.replace(".", ""));
  // The count is also the burst, so 0.5/s must become one in two seconds.
  const divisor = greatestCommonDivisor(whole, scale);
  return `${whole / divisor}/${(scale / divisor) * millis(/^[a-z]+$/i.test(period) ? `1${period}` : period)}ms`;
}

function greatestCommonDivisor(a: number, b: number): number {
  return b ? greatestCommonDivisor(b, a % b) : a;
}
