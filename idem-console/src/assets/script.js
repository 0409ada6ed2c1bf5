// @ts-check
// Adds comfort to pages that also work without it: the theme, refreshing, selecting rows, and a key for the search.
"use strict";

const root = document.documentElement;
try {
  root.dataset.theme = localStorage.getItem("idem-theme") ?? "";
} catch {
  // Without storage, the theme follows the system.
}

/** @returns {void} */
function switchTheme() {
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("idem-theme", root.dataset.theme);
}

/** How many refreshes in a row were still loading, and were not shown. */
let unfinished = 0;

/**
 * Replaces the live part of the page, and keeps the focus and the open sections.
 * @param {HTMLElement} live
 * @returns {Promise<void>}
 */
async function refresh(live) {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(20000) });
  if (response.status === 401) return location.reload();
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("live");
  if (!fresh) throw new Error(`the console answered ${response.status}`);
  // Behind a load balancer, another replica may not have its readings yet. The page waits a few seconds for those.
  if (fresh.querySelector("[data-loading]") && !live.querySelector("[data-loading]") && ++unfinished <= 6) return;
  unfinished = 0;
  // Replacing the page under the visitor's hand would lose their selection or their click.
  if (live.matches(":active") || getSelection()?.toString()) return;
  for (const open of live.querySelectorAll("details[open]")) fresh.querySelector(`#${open.id}`)?.setAttribute("open", "");
  const focused = live.contains(document.activeElement) ? document.activeElement : null;
  const place = focused ? twins(live, focused).indexOf(focused) : -1;
  const successor = focused ? twins(fresh, focused)[place] : null;
  live.replaceWith(fresh);
  if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
}

/**
 * The controls in the same section that do the same as this one, such as several links to one address.
 * @param {HTMLElement} live
 * @param {Element} control
 * @returns {Element[]}
 */
function twins(live, control) {
  const section = control.closest("[id]")?.id;
  const all = [...live.querySelectorAll("a, button, summary")];
  return all.filter((other) => other.closest("[id]")?.id === section && identity(other) === identity(control));
}

/**
 * What makes a control the same one after a refresh. A position would not do, since Enter might then press another button.
 * @param {Element | null} control
 * @returns {string | undefined}
 */
function identity(control) {
  return control?.getAttribute("href") ?? control?.closest("form")?.innerHTML ?? control?.closest("details")?.id;
}

/** @returns {Promise<void>} */
async function keepFresh() {
  for (let live; (live = document.getElementById("live"))?.dataset.refresh; ) {
    const seconds = unfinished > 0 || live.querySelector("[data-loading]") ? 1 : Number(live.dataset.refresh);
    await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
    // A tab that nobody looks at puts no load on the database.
    if (document.hidden) await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
    const hasFailed = await refresh(live).then(() => false, () => true);
    document.getElementById("offline")?.toggleAttribute("hidden", !hasFailed);
    root.classList.toggle("stale", hasFailed);
  }
}

/**
 * Enables the buttons that act on a selection.
 * @param {HTMLFormElement} form
 * @param {EventTarget | null} changed
 * @returns {void}
 */
function showSelection(form, changed) {
  const boxes = [...form.querySelectorAll("input")].filter((input) => input.type === "checkbox");
  const [all, rows] = [boxes.find((box) => !box.name), boxes.filter((box) => box.name)];
  if (!all) return;
  if (changed === all) for (const row of rows) row.checked = all.checked;
  const ticked = rows.filter((row) => row.checked).length;
  all.checked = ticked > 0 && ticked === rows.length;
  all.indeterminate = ticked > 0 && ticked < rows.length;
  for (const button of form.querySelectorAll("[data-needs-ticks]")) button.toggleAttribute("disabled", ticked === 0);
}

addEventListener("DOMContentLoaded", () => {
  document.getElementById("theme")?.addEventListener("click", switchTheme);
  // A notice is about one change, so it does not belong in an address that may be shared.
  const url = new URL(location.href);
  if (url.searchParams.has("notice")) {
    for (const name of ["notice", "changed", "spared", "skipped", "already", "repeats"]) url.searchParams.delete(name);
  }
  // This also makes the browser forget a form that led here, so that Back loads the address instead of offering to resend it.
  history.replaceState(null, "", url);
  keepFresh();
});

addEventListener("pageshow", () => {
  for (const form of document.forms) {
    form.removeAttribute("aria-busy");
    showSelection(form, null);
  }
});

addEventListener("change", ({ target }) => {
  if (target instanceof HTMLInputElement && target.form) showSelection(target.form, target);
});

addEventListener("submit", (event) => {
  if (!(event.target instanceof HTMLFormElement)) return;
  // A double click must not resend events twice.
  if (event.target.method === "post" && event.target.hasAttribute("aria-busy")) event.preventDefault();
  event.target.setAttribute("aria-busy", "true");
});

addEventListener("keydown", (event) => {
  if (event.key !== "/" || document.activeElement?.matches("input, textarea, select")) return;
  event.preventDefault();
  document.getElementById("search")?.focus();
});
