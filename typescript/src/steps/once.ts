// Limits a warning to one for each name in a process.

/** Names may be computed, so all are forgotten at this number. */
const REMEMBERED_MAX = 256;

const reported = new Set<string>();

/** Returns whether the warning about `subject` is due for this name, and notes that it is given. */
export function isFirst(subject: string, name: string): boolean {
  const key = `${subject} ${name}`;
  if (reported.has(key)) return false;
  if (reported.size >= REMEMBERED_MAX) reported.clear();
  reported.add(key);
  return true;
}
