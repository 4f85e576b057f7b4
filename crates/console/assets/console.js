// Adds live updates and applies a theme as soon as it is selected. Every page works without it.
"use strict";

const RETRY_MS = 3000;
// How long a button that answers a task is disabled after it has appeared or moved.
const GUARD_MS = 1500;

// Keeps a click that was meant for one wait from answering another that has just taken its place.
const answers = (function () {
  const forms = () => [...document.querySelectorAll('main form[action="/operations/tasks/resume"], main form[action="/operations/tasks/signal"]')];
  // Identifies a form by what it sends and where it is.
  const describe = (form) => `${form.getBoundingClientRect().top} ${new URLSearchParams(new FormData(form))}`;
  const shown = () => new Set(forms().map(describe));

  // Briefly disables the forms that are not among `known`.
  const guard = (known) => {
    for (const form of forms().filter((form) => !known.has(describe(form)))) {
      for (const button of form.querySelectorAll("button:enabled")) {
        button.disabled = true;
        setTimeout(() => (button.disabled = false), GUARD_MS);
      }
    }
  };

  return { shown, guard };
})();

(function theme() {
  const select = document.getElementById("theme");
  if (!select) return;
  document.documentElement.classList.add("scripted");
  select.addEventListener("change", () => select.form.requestSubmit());
})();

(function onPageLoad() {
  // Remove the outcome parameter so that a reload does not show the success notice again.
  const address = new URL(location.href);
  if (!address.searchParams.has("outcome")) return;
  // The second half of a double click may land on the page that the first has led to.
  answers.guard(new Set());
  address.searchParams.delete("outcome");
  history.replaceState(null, "", address);
})();

// Follows the output of a task. Its section outlasts the updates of the live section around it.
const output = (function () {
  let section = null;
  let source = null;
  let timer = null;
  let hasEnded = false;
  // The scroll position, or null while the end is in view.
  let scrolledTo = null;

  const parts = () => section.querySelector(".parts");
  const scroll = () => (parts().scrollTop = scrolledTo ?? parts().scrollHeight);
  const noteScroll = () => {
    const { scrollTop, scrollHeight, clientHeight } = parts();
    scrolledTo = scrollTop + clientHeight >= scrollHeight - 8 ? null : scrollTop;
  };
  const setProblem = (text) => Object.assign(section.querySelector(".problem"), { textContent: text, hidden: !text });

  const textOf = ({ name, heading }) => {
    let part = [...parts().children].find((child) => child.dataset.part === name);
    if (!part) {
      part = parts().appendChild(document.createElement("div"));
      part.dataset.part = name;
      part.appendChild(document.createElement("h3")).textContent = heading;
      part.appendChild(document.createElement("pre")).appendChild(document.createElement("samp"));
    }
    return part.querySelector("samp");
  };

  // Drops the oldest text once there is twice as much as the server would render.
  const trim = () => {
    const limit = Number(section.dataset.limit);
    let excess = parts().textContent.length - limit;
    if (excess <= limit) return;
    section.querySelector(".partial").hidden = false;
    while (parts().firstChild.textContent.length <= excess) {
      excess -= parts().firstChild.textContent.length;
      parts().firstChild.remove();
    }
    const text = parts().querySelector("samp");
    text.textContent = text.textContent.slice(excess);
  };

  const apply = (update) => {
    noteScroll();
    setProblem("");
    if (update.is_partial) {
      parts().replaceChildren();
      section.querySelector(".partial").hidden = false;
    }
    for (const part of update.parts) {
      const text = textOf(part);
      if (part.begins) text.replaceChildren();
      text.append(part.text);
      text.normalize();
    }
    trim();
    scroll();
    section.dataset.after = update.after;
    if (update.has_ended) {
      hasEnded = true;
      stop();
    }
  };

  const stop = () => {
    clearTimeout(timer);
    if (source) source.close();
    source = null;
  };

  const start = () => {
    if (!section || source || hasEnded || document.hidden) return;
    source = new EventSource(`${section.dataset.stream}&after=${encodeURIComponent(section.dataset.after ?? "")}`);
    source.addEventListener("output", (event) => apply(JSON.parse(event.data)));
    source.addEventListener("retry", (event) => setProblem(event.data));
    source.addEventListener("over", (event) => {
      setProblem(event.data);
      stop();
    });
    // The browser would reconnect to the same address, and so repeat text.
    source.addEventListener("error", () => {
      stop();
      timer = setTimeout(start, RETRY_MS);
    });
  };

  // Runs `render`, which may replace the section with an empty one, and puts the filled one back.
  const keep = (render) => {
    if (section) noteScroll();
    render();
    const fresh = document.querySelector("#live #output");
    // The output of a blocked task has ended, but continues if the task is retried.
    const isRetried = hasEnded && fresh?.dataset.state !== "blocked";
    if (section && fresh?.dataset.stream === section.dataset.stream && !isRetried) {
      fresh.replaceWith(section);
    } else {
      stop();
      section = fresh;
      hasEnded = false;
      scrolledTo = null;
      start();
    }
    if (section) scroll();
  };

  return { start, stop, keep };
})();

(function live() {
  const part = document.getElementById("live");
  const pulse = document.getElementById("pulse");
  if (!part || !window.EventSource) return;
  let source = null;
  let timer = null;
  // The latest markup, until it is shown. The server does not send it again.
  let pending = null;

  const setStatus = (text, state) => {
    pulse.textContent = text;
    pulse.dataset.state = state;
  };

  // Updates pause while the live section has the focus, typed text or a selection, which would be lost.
  const isInUse = () => {
    const active = document.activeElement;
    const selection = document.getSelection();
    const hasSelection = selection && !selection.isCollapsed && part.contains(selection.anchorNode);
    const hasInput =
      [...part.querySelectorAll("input")].some((input) => input.value !== input.defaultValue) ||
      [...part.querySelectorAll("select")].some((select) => select.selectedIndex > 0 && !select.selectedOptions[0].defaultSelected);
    // A row must not move away under the pointer just before its button is clicked.
    const isPointedAt = part.querySelector("td button:hover, .why button:hover") !== null;
    return hasSelection || hasInput || isPointedAt || (active && active !== document.body && part.contains(active));
  };

  const show = (markup) => {
    const open = [...part.querySelectorAll("details[open][id]")].map((details) => details.id);
    const known = answers.shown();
    output.keep(() => (part.innerHTML = markup));
    const counts = document.querySelectorAll(".tabs .count");
    part.querySelectorAll("#tab-counts span").forEach((count, index) => {
      counts[index].textContent = count.textContent;
    });
    for (const id of open) {
      const details = document.getElementById(id);
      if (details) details.open = true;
    }
    answers.guard(known);
  };

  const update = () => {
    if (pending !== null) {
      if (isInUse()) return setStatus("Paused while focused", "paused");
      show(pending);
      pending = null;
    }
    setStatus("Live", "on");
  };

  const start = () => {
    if (source) return;
    output.start();
    source = new EventSource(part.dataset.live);
    source.addEventListener("open", () => setStatus("Live", "on"));
    source.addEventListener("same", update);
    source.addEventListener("live", (event) => {
      pending = event.data;
      update();
    });
    source.addEventListener("final", () => location.reload());
    source.addEventListener("over", () => {
      stop();
      setStatus("Updates stopped: reload the page", "off");
    });
    source.addEventListener("error", () => {
      setStatus("Not connected", "off");
      // The browser gives up after an error status, such as a proxy's 502 during a restart.
      if (source.readyState !== EventSource.CLOSED) return;
      source = null;
      timer = setTimeout(start, RETRY_MS);
    });
  };

  const stop = () => {
    clearTimeout(timer);
    output.stop();
    if (source) source.close();
    source = null;
  };

  // Close the stream while the tab is hidden, so that it puts no load on the broker.
  document.addEventListener("visibilitychange", () => (document.hidden ? stop() : start()));
  window.addEventListener("pagehide", stop);
  output.keep(() => {});
  if (!document.hidden) start();
})();
