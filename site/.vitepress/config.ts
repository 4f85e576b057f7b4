/** The site's navigation and search. */

import { posix } from "node:path";
import { type DefaultTheme, defineConfig } from "vitepress";
import { readManual, siteUrl, sourceUrl } from "../src/environment.ts";
import { type Book, HOME, pathOf, routeOf } from "../src/manual.ts";
import { markdownOptions } from "../src/markdown.ts";
import { RESTORE_LANGUAGE } from "./theme/tabs.ts";

const manual = readManual();
const base = siteUrl?.pathname ?? "/";

function linkTo(path: string): string {
  return `/${routeOf(path)}`.replace(/(\/)index\.md$|\.md$/, "$1");
}

function sidebar(book: Book): DefaultTheme.SidebarItem[] {
  const sections = [...book.sections].map(([text, entries], index) => ({
    text,
    collapsed: index > 0,
    items: entries.map(({ label, path }) => ({ text: label, link: linkTo(path) })),
  }));
  return [{ text: "Contents", link: linkTo(book.index) }, ...sections];
}

/** Returns the URL prefix of a contributors' page: its directory, unless that has pages for users too. */
function prefixOf(path: string): string {
  const directory = posix.dirname(`/${path}`);
  const isShared = [...manual.users.pages].some((other) => `/${other}`.startsWith(directory));
  return isShared ? linkTo(path) : `${directory}/`;
}

const contributorPrefixes = [...new Set([...manual.contributors.pages].map(prefixOf))];
const contributorPattern = contributorPrefixes.join("|");

const search: DefaultTheme.LocalSearchOptions = {
  detailedView: true,
  _render(markdown, env, md) {
    const path = pathOf(env.relativePath);
    if (path === manual.users.index || path === manual.contributors.index) return "";
    // Highlighting is slow, and the index does not need it.
    const html = md.renderer.render(md.parse(markdown, env), { ...md.options, highlight: null }, env);
    return manual.contributors.pages.has(path) ? html.replace(/<h1.*?>/, "$&Contributors: ") : html;
  },
  miniSearch: {
    // VitePress sends the source text of this function to the browser, so it cannot use other names of this file.
    searchOptions: {
      boostDocument(_id, _term, stored) {
        const { title, titles } = stored as { title: string; titles: string[] };
        return /^(Contributors: |Changelog$)/.test(titles[0] ?? title) ? 0.2 : 1;
      },
    },
  },
};

export default defineConfig({
  title: "Danube",
  description: manual.page(HOME).firstParagraph,
  base,
  srcDir: "pages",
  outDir: "dist",
  metaChunk: true,
  // The search index is one large chunk, which is loaded only when someone searches.
  vite: { build: { chunkSizeWarningLimit: 3000 } },
  // `src/check.ts` checks the links, including their anchors.
  ignoreDeadLinks: true,
  markdown: markdownOptions(manual, sourceUrl),
  head: [
    ["link", { rel: "icon", href: `${base}icon.svg` }],
    ["script", {}, RESTORE_LANGUAGE],
  ],
  themeConfig: {
    logo: "/icon.svg",
    nav: [
      { text: "Manual", link: linkTo(manual.users.index), activeMatch: `^(?!${contributorPattern})/docs/` },
      { text: "Contributors", link: linkTo(manual.contributors.index), activeMatch: `^(${contributorPattern})` },
      { text: "Changelog", link: linkTo("CHANGELOG.md") },
      ...(sourceUrl ? [{ text: "Source", link: sourceUrl.href }] : []),
    ],
    sidebar: {
      ...Object.fromEntries(contributorPrefixes.map((prefix) => [prefix, sidebar(manual.contributors)])),
      "/": sidebar(manual.users),
    },
    outline: [2, 3],
    search: { provider: "local", options: search },
    notFound: { quote: "The page may have moved. Try the search." },
  },
});
