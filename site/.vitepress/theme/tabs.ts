/** The choice between Python and TypeScript. It is an attribute of the root element, which the style sheet reads. */

const STORAGE_KEY = "danube-language";
const BUTTONS = ".example-tabs > .choices > button";

/** A script for the head. It runs before the first paint, so that the page does not shift. */
export const RESTORE_LANGUAGE = `document.documentElement.dataset.language = localStorage.getItem("${STORAGE_KEY}") ?? "python"`;

/** Tells screen readers which language is shown. */
export function markButtons(): void {
  for (const button of document.querySelectorAll<HTMLButtonElement>(BUTTONS)) {
    button.ariaPressed = String(button.value === document.documentElement.dataset.language);
  }
}

export function chooseLanguage({ target }: MouseEvent): void {
  if (!(target instanceof HTMLButtonElement && target.matches(BUTTONS))) return;
  const { top } = target.getBoundingClientRect();
  document.documentElement.dataset.language = target.value;
  // The examples further up change their height too. Keep the button under the pointer.
  scrollBy(0, target.getBoundingClientRect().top - top);
  markButtons();
  localStorage.setItem(STORAGE_KEY, target.value);
}
