// Live updates and keyboard shortcuts. Every page and form also works without this file.
"use strict";

const STOP_POLLING = 286; // the status of a page that will not change again
const root = document.documentElement;
const byId = (id) => document.getElementById(id);

// A form names the version that the operator read. A newer version is announced, and never swapped in.
function isOutdated(form, fresh) {
  const successor = fresh.querySelector(`#${form.id}`);
  if (!successor) return form.closest("details").open;
  return successor.dataset.version !== form.dataset.version;
}

function mayMorph(shown, fresh) {
  if (!(shown instanceof Element)) return true;
  if (shown.matches("form[id]")) return false;
  // Rows must not move or leave while some are selected, or an action would get other rows than the operator chose.
  if (shown.matches("#list:has([name=ids]:checked)")) return false;
  if (!shown.matches(".actions")) return true;
  const outdated = [...shown.querySelectorAll("form")].some((form) => isOutdated(form, fresh));
  if (outdated) shown.querySelector(".outdated").hidden = false;
  return !outdated;
}

// A live update morphs the page in place. It leaves alone whatever the operator has opened or typed.
htmx.registerExtension("amends", {
  htmx_before_morph_attr: (element, { attrName }) => !(attrName === "open" && element.tagName === "DETAILS"),
  htmx_before_morph_node: (shown, { newNode }) => mayMorph(shown, newNode),
});

document.addEventListener("change", ({ target }) => {
  if (target.form?.id !== "selection") return;
  const all = byId("select-all");
  const boxes = [...document.querySelectorAll("[name=ids][form=selection]")];
  if (target === all) for (const box of boxes) box.checked = all.checked;
  const count = boxes.filter((box) => box.checked).length;
  all.checked = count > 0 && count === boxes.length;
  all.indeterminate = count > 0 && count < boxes.length;
  byId("selected-count").textContent = count === 1 ? "1 row" : `${count} rows`;
});

document.addEventListener("reset", ({ target }) => {
  if (target.id === "selection") byId("select-all").indeterminate = false;
});

let updatedAt = new Date();

function showConnection(problem) {
  root.classList.toggle("offline", problem !== null);
  for (const id of ["disconnected", "signed-out"]) byId(id).hidden = id !== problem;
  byId("updated-at").textContent = `${updatedAt.toISOString().slice(11, 19)} UTC`;
}

document.addEventListener("htmx:before:request", (event) => {
  if (document.hidden) event.preventDefault();
});

// The rows that the operator has unfolded are part of the address, so live updates and a reload include them.
let scrollTarget = null;

function keepShown(rows) {
  const address = new URL(location);
  const shown = (address.searchParams.get("show") ?? "").split(",").filter((each) => each && each !== rows);
  address.searchParams.set("show", [...shown, rows].slice(-100).join(","));
  history.replaceState(null, "", address);
}

document.addEventListener("click", (event) => {
  const row = event.target.closest("summary")?.closest("[data-keep]");
  if (row) keepShown(row.dataset.keep); // otherwise the row would be folded when another step needs attention
  const link = event.target.closest("a[data-show]");
  if (!link || !byId("updates") || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  keepShown(link.dataset.show);
  scrollTarget = "scroll" in link.dataset ? link.hash.slice(1) : null;
  htmx.trigger(byId("updates"), "unfold");
});

document.addEventListener("htmx:config:request", ({ detail }) => {
  if (location.search.includes("show=")) detail.ctx.request.action = location.pathname + location.search;
});

document.addEventListener("htmx:after:swap", () => {
  if (!scrollTarget || !byId(scrollTarget)) return;
  byId(scrollTarget).scrollIntoView({ block: "center" });
  scrollTarget = null;
});

// htmx would show an error page or leave for the login page, and whatever the operator has typed would be lost.
document.addEventListener("htmx:before:response", (event) => {
  const { ok, status } = event.detail.ctx.response.raw;
  if (ok) updatedAt = new Date();
  else event.preventDefault();
  showConnection(ok ? null : status === 401 ? "signed-out" : "disconnected");
});

document.addEventListener("htmx:error", () => showConnection("disconnected"));

document.addEventListener("htmx:finally:request", ({ detail }) => {
  if (detail.ctx.response?.status === STOP_POLLING) byId("updates").remove();
});

document.addEventListener("keydown", (event) => {
  const search = byId("search");
  if (event.key !== "/" || !search || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches("input, textarea, select")) return;
  event.preventDefault();
  search.select();
  search.focus();
});

// The server renders the theme from this cookie, so a page never flashes in the wrong colours.
document.addEventListener("click", (event) => {
  const toggle = event.target.closest("[data-set-theme]");
  if (!toggle) return;
  event.preventDefault();
  root.dataset.theme = toggle.dataset.setTheme;
  document.cookie = `amends_theme=${root.dataset.theme}; path=/; max-age=31536000; samesite=lax`;
  toggle.parentElement.querySelector(`[data-set-theme]:not([data-set-theme=${root.dataset.theme}])`).focus();
});

// The server renders times in the zone of this cookie.
document.addEventListener("click", (event) => {
  const toggle = event.target.closest("#zone");
  if (!toggle) return;
  const zone = toggle.dataset.zone === "UTC" ? Intl.DateTimeFormat().resolvedOptions().timeZone : "UTC";
  document.cookie = `amends_zone=${encodeURIComponent(zone)}; path=/; max-age=31536000; samesite=lax`;
  location.reload();
});
