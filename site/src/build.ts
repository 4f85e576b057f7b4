/** Copies the manual to `pages/`, and builds the site from there into `dist/`. */

import { cpSync, rmSync, mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { build } from "vitepress";
import { inCheckout, readManual, siteUrl, sourceUrl } from "./environment.ts";
import { llmsIndex, publishedMarkdown } from "./llms.ts";
import { routeOf } from "./manual.ts";

function write(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
}

const manual = readManual();
rmSync("pages", { recursive: true, force: true });
for (const path of manual.pages) write(`pages/${routeOf(path)}`, manual.read(path));
for (const path of manual.assets) cpSync(inCheckout(path), `pages/public/${path}`);
cpSync(inCheckout("crates/console/assets/icon.svg"), "pages/public/icon.svg");

await build();

// VitePress would take Markdown files in `public/` for pages, so they are added afterwards.
for (const path of manual.pages) write(`dist/${path}`, publishedMarkdown(manual, path, sourceUrl));
write("dist/llms.txt", llmsIndex(manual, siteUrl));
