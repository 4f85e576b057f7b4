/** Prints the manual's broken links, and fails if there are any. */

import { readManual } from "./environment.ts";

const problems = readManual().problems();
if (problems.length > 0) {
  console.error(`${problems.join("\n")}\nthe manual has ${problems.length} problem(s), listed above`);
  process.exitCode = 1;
}
