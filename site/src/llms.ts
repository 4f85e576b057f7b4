/** The manual for language models: `llms.txt`, and each page as Markdown at its path in the repository. */

import { posix } from "node:path";
import { HOME, type Manual } from "./manual.ts";

export function llmsIndex(manual: Manual, siteUrl?: URL): string {
  const section = (heading: string, paths: string[]) => {
    const items = paths.map((path) => {
      const title = manual.pages.has(path) ? manual.page(path).title : posix.basename(path);
      return `- [${title}](${siteUrl?.href ?? ""}${path})\n`;
    });
    return `## ${heading}\n\n${items.join("")}`;
  };
  const { title, firstParagraph } = manual.page(HOME);
  const specifications = manual.assets.filter((path) => path.endsWith(".json"));
  const parts = [`# ${title}\n\n> ${firstParagraph}\n`, section("Overview", [HOME, manual.users.index])];
  for (const [heading, entries] of manual.users.sections) {
    const paths = entries.map(({ path }) => path);
    parts.push(section(heading, paths));
  }
  // In this format, the heading "Optional" marks the pages that a reader may skip.
  parts.push(section("Specifications", specifications), section("Optional", [...manual.contributors.pages]));
  return parts.join("\n");
}

/** Returns a page's Markdown, in which the links to source files lead to the repository. */
export function publishedMarkdown(manual: Manual, page: string, sourceUrl?: URL): string {
  let markdown = manual.read(page);
  if (!sourceUrl) return markdown;
  for (const { href } of manual.page(page).links) {
    const { kind, path, hash } = manual.resolve(page, href);
    if (kind === "source") markdown = markdown.replaceAll(`](${href})`, `](${sourceUrl.href}${path}${hash})`);
  }
  return markdown;
}
