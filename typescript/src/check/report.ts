// Groups and counts the findings of a check, in bounded memory. The Python package prints the same text.

import { escapeControls } from "../values/escaping.js";

/**
 * Limits the reasons listed per kind of finding. Step names that contain a task's data give each task its own reason.
 */
const REASONS_SHOWN = 20;
const EXAMPLES_SHOWN = 3;
const DETAIL_LEN = 300;
/** The kinds of findings and their labels, in the order of the report. All but `warning` fail the check. */
const KINDS = {
  held: "would be held",
  heldLater: "may be held after a wait",
  repeats: "may repeat or skip an effect",
  skips: "would skip a recorded call",
  misfit: "cannot read a recorded value",
  fails: "would fail",
  unchecked: "not checked",
  warning: "with a warning",
};

export interface Finding {
  kind: keyof typeof KINDS;
  reason: string;
  /** Further text, which may differ among tasks with the same reason. The report shows only the first task's. */
  detail?: string;
}

interface Group {
  detail: string;
  count: number;
  examples: string[];
}

/** The findings for one worker. */
export class Report {
  tasks = 0;
  failed = 0;
  /** Why there may be tasks that the check has not seen. */
  gap: string | undefined;
  /** Whether the worker's queue or subscription does not exist yet. */
  isNew = false;
  readonly #title: string;
  /** The findings, grouped by kind and then by reason. */
  readonly #groups = new Map<string, Map<string, Group>>();

  constructor(topic: string, worker: string) {
    this.#title = `${topic} (${worker})`;
  }

  get hasPassed(): boolean {
    return !this.failed && this.gap === undefined;
  }

  add(task: string, findings: readonly Finding[]): void {
    this.tasks++;
    if (findings.some(({ kind }) => kind !== "warning")) this.failed++;
    for (const group of new Set(findings.map((finding) => this.#groupOf(finding)))) {
      group.count++;
      if (group.examples.length < EXAMPLES_SHOWN) group.examples.push(task);
    }
  }

  text(): string {
    const lines = [`${this.#title}: ${counted(this.tasks, "unfinished task")} with a step log`];
    if (this.isNew) lines.push("  its queue or subscription does not exist yet");
    for (const [kind, label] of Object.entries(KINDS)) {
      const groups = [...(this.#groups.get(kind) ?? [])].sort(([, a], [, b]) => b.count - a.count);
      for (const [reason, { count, detail, examples }] of groups) {
        lines.push(`  ${count} ${label}: ${reason}`);
        if (detail) lines.push(`    ${detail}`);
        lines.push(`    ${examples.join(", ")}${count > examples.length ? ", ..." : ""}`);
      }
    }
    if (this.gap !== undefined) lines.push(`  incomplete: ${this.gap}`);
    // Remove control characters, because step names and error messages may quote a task's data.
    return lines.map((line) => escapeControls(line.replace(/\p{Cc}+/gu, " "))).join("\n");
  }

  #groupOf({ kind, reason, detail = "" }: Finding): Group {
    const groups = this.#groups.get(kind) ?? new Map<string, Group>();
    const shown = groups.has(reason) || groups.size < REASONS_SHOWN ? reason : "other reasons";
    const group = groups.get(shown) ?? { detail: detail.slice(0, DETAIL_LEN), count: 0, examples: [] };
    groups.set(shown, group);
    this.#groups.set(kind, groups);
    return group;
  }
}

export function summary(reports: readonly Report[]): string {
  const total = reports.reduce((sum, report) => sum + report.tasks, 0);
  const tasks = counted(total, "task");
  if (reports.every((report) => report.hasPassed)) return `passed: ${tasks}`;
  const text = `failed: ${reports.reduce((sum, report) => sum + report.failed, 0)} of ${tasks}`;
  const gaps = reports.filter((report) => report.gap !== undefined).length;
  return gaps ? `${text}; the check of ${counted(gaps, "worker")} is incomplete` : text;
}

function counted(count: number, noun: string): string {
  return count === 1 ? `${count} ${noun}` : `${count} ${noun}s`;
}
