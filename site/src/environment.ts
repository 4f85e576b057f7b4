/** The inputs of a build. `cargo xtask verify site` runs a copy of this project, outside the checkout. */

import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { Manual } from "./manual.ts";

function directoryUrl(variable: string): URL | undefined {
  const value = process.env[variable];
  return value ? new URL(value.replace(/\/?$/, "/")) : undefined;
}

/** The address at which the site is published. Without it, the site works at the root of any host. */
export const siteUrl = directoryUrl("DANUBE_SITE_URL");
/** The address of the repository's files. Without it, links to source files become plain text. */
export const sourceUrl = directoryUrl("DANUBE_SOURCE_URL");

export function inCheckout(path: string): string {
  const root = process.env.DANUBE_CHECKOUT;
  if (!root) throw new Error("DANUBE_CHECKOUT is not set; build the site with `cargo xtask verify site`");
  return join(root, path);
}

export function readManual(): Manual {
  const listed = execFileSync("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"], {
    cwd: inCheckout("."),
    encoding: "utf8",
  });
  const files = listed.split("\0").filter((path) => path && existsSync(inCheckout(path)));
  return new Manual(files, (path) => readFileSync(inCheckout(path), "utf8"));
}
