// Adds live updates and applies a theme as soon as it is selected. Every page works without it.
"use strict";

(function theme() {
  const select = document.getElementById("theme");
  if (!select) return;
  document.documentElement.classList.add("scripted");
  select.addEventListener("change", () => select.form.requestSubmit());
})();

(function onPageLoad() {
  // On a narrow screen the menu overflows, so scroll the current entry into view.
  const menu = document.querySelector(".top nav");
  const here = menu.querySelector("[aria-current]");
  if (here) menu.scrollLeft = here.offsetLeft - menu.offsetLeft - (menu.clientWidth - here.clientWidth) / 2;
  // Remove the outcome parameter so that a reload does not show the success notice again.
  const address = new URL(location.href);
  if (!address.searchParams.has("outcome")) return;
  address.searchParams.delete("outcome");
  history.replaceState(null, "", address);
})();

(function live() {
  const part = document.getElementById("live");
  const pulse = document.getElementById("pulse");
  if (!part || !window.EventSource) return;
  let source = null;

  const setStatus = (text, state) => {
    pulse.textContent = text;
    pulse.dataset.state = state;
  };

  // Updates pause while the live section has the focus or a text selection, which would be lost.
  const isInUse = () => {
    const active = document.activeElement;
    const selection = document.getSelection();
    const hasSelection = selection && !selection.isCollapsed && part.contains(selection.anchorNode);
    return hasSelection || (active && active !== document.body && part.contains(active));
  };

  const show = (markup) => {
    const open = [...part.querySelectorAll("details[open][id]")].map((details) => details.id);
    part.innerHTML = markup;
    for (const id of open) {
      const details = document.getElementById(id);
      if (details) details.open = true;
    }
  };

  const start = () => {
    if (source) return;
    source = new EventSource(part.dataset.live);
    source.addEventListener("open", () => setStatus("Live", "on"));
    source.addEventListener("same", () => setStatus("Live", "on"));
    source.addEventListener("live", (event) => {
      if (isInUse()) return setStatus("Paused while focused", "paused");
      show(event.data);
      setStatus("Live", "on");
    });
    source.addEventListener("over", () => {
      stop();
      setStatus("Updates stopped: reload the page", "off");
    });
    source.addEventListener("error", () => setStatus("Not connected", "off"));
  };

  const stop = () => {
    if (source) source.close();
    source = null;
  };

  // Close the stream while the tab is hidden, so that it puts no load on the broker.
  document.addEventListener("visibilitychange", () => (document.hidden ? stop() : start()));
  window.addEventListener("pagehide", stop);
  if (!document.hidden) start();
})();
