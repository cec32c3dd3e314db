// Adds live updates, local times and chart tooltips. Without it, pages still work and reload every ten seconds.
"use strict";

// Relative to this script, so that it works below a proxy's sub-path.
const LIVE_URL = new URL("live", document.currentScript.src);

// How old a page may get although nothing has changed: sentences have ages in them.
const REFRESH_MS = 5000;
// How far the reader's clock is ahead of the database's: what is seen soonest after it was read shows it best. Further apart than
// this, one of them was set.
let ahead = Infinity;
const SET_MS = 60000;
let asking = false;
// Something has changed since it was asked for.
let changed = false;

function age(seconds) {
  if (seconds < 9.95) return seconds.toFixed(1) + " s";
  if (seconds < 119.5) return Math.round(seconds) + " s";
  if (seconds / 60 < 119.5) return Math.round(seconds / 60) + " min";
  if (seconds / 3600 < 47.5) return Math.round(seconds / 3600) + " h";
  return Math.round(seconds / 86400) + " d";
}

function count() {
  const now = Date.now() - ahead;
  for (const time of document.querySelectorAll("time[data-age]")) {
    time.textContent = age(Math.max(0, (now - Date.parse(time.dateTime)) / 1000));
  }
  const secondsUntil = end => Math.max(0, (Date.parse(end) - now) / 1000);
  for (const time of document.querySelectorAll("time[data-countdown]")) {
    time.textContent = Math.ceil(secondsUntil(time.dateTime)) + " s";
  }
  for (const bar of document.querySelectorAll("progress[data-until]")) {
    bar.value = secondsUntil(bar.dataset.until);
  }
}

// Made once: that takes longer than a thousand times use it.
const inWords = new Intl.DateTimeFormat(undefined, {
  year: "numeric", month: "numeric", day: "numeric", hour: "numeric", minute: "numeric", second: "numeric", timeZoneName: "short",
});

function local(time) {
  return inWords.format(new Date(time.dateTime));
}

// Times in the reader's own zone, with UTC behind them.
function localise() {
  const clock = document.querySelector("time[data-clock]");
  if (clock) {
    const now = Date.now() - Date.parse(clock.dateTime);
    ahead = Math.abs(now - ahead) > SET_MS ? now : Math.min(ahead, now);
    clock.title = clock.textContent;
    clock.textContent = local(clock);
  }
  for (const time of document.querySelectorAll("time[data-moment]")) {
    time.title = time.textContent;
    time.textContent = local(time);
  }
  for (const time of document.querySelectorAll("time[data-age]")) {
    time.title = local(time) + " (" + time.title + ")";
  }
  for (const time of document.querySelectorAll("time[data-time]")) {
    time.title = local(time) + " (" + time.title + ")";
    time.textContent = timeOfDay.format(new Date(time.dateTime));
  }
  localiseCharts();
}

const hourAndMinute = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
const timeOfDay = new Intl.DateTimeFormat(undefined, { ...hourAndMinute, second: "2-digit" });
const tickFormats = {
  time: new Intl.DateTimeFormat(undefined, hourAndMinute),
  date: new Intl.DateTimeFormat(undefined, { month: "numeric", day: "numeric", ...hourAndMinute }),
};

// Converts axis labels to local time and takes over the native tooltips, which appear late and never on touch screens.
function localiseCharts() {
  for (const tick of document.querySelectorAll("[data-tick]")) {
    tick.textContent = tickFormats[tick.dataset.tick].format(new Date(tick.dataset.at));
  }
  for (const title of document.querySelectorAll("title[data-at]")) {
    // The first line is the time.
    title.parentNode.dataset.tooltip = title.textContent.replace(/.*/, inWords.format(new Date(title.dataset.at)));
    title.remove();
  }
  showTooltip();
}

const tooltip = Object.assign(document.createElement("div"), { id: "tooltip", role: "tooltip", hidden: true });
let pointer;

function showTooltip() {
  const target = pointer && document.elementFromPoint(pointer.x, pointer.y)?.closest("[data-tooltip]");
  tooltip.hidden = !target;
  if (!target) return;
  tooltip.textContent = target.dataset.tooltip;
  // To the left of the pointer, so that it doesn't cover the newest data.
  tooltip.style.left = Math.max(0, pointer.x - tooltip.offsetWidth - 12) + "px";
  tooltip.style.top = Math.max(0, pointer.y - tooltip.offsetHeight / 2) + "px";
}

// Whoever types, copies a text or reads a list that is open keeps what he sees, and the page says that it is old.
function isHeld(main) {
  return !getSelection().isCollapsed || main.querySelector("input:focus, select:focus, details[open]") !== null;
}

async function refresh() {
  if (asking) return;
  asking = true;
  const began = Date.now();
  try {
    const answer = await fetch(location.href);
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const main = document.getElementById("main");
    // All that a tab in the background shows.
    document.title = page.title;
    document.body.classList.remove("cut-off");
    if (document.body.classList.toggle("held", isHeld(main))) return;
    const focused = document.activeElement?.getAttribute("href");
    main.innerHTML = page.getElementById("main").innerHTML;
    document.getElementById("clock").innerHTML = page.getElementById("clock").innerHTML;
    if (focused) main.querySelector(`a[href="${CSS.escape(focused)}"]`)?.focus();
    localise();
    count();
  } catch {
    // The page says that it is old.
    document.body.classList.add("cut-off");
  } finally {
    asking = false;
    // Where much changes, half of the time is left for the reader.
    if (changed) setTimeout(change, Date.now() - began);
  }
}

// What changes while the page is on its way is asked for once it is there.
function change() {
  changed = asking;
  refresh();
}

let news;

// Only a page in sight follows what changes: a browser has six connections to a server, for all of its tabs together.
function follow() {
  news?.close();
  news = document.hidden ? undefined : new EventSource(LIVE_URL);
  news?.addEventListener("change", change);
}

document.body.append(tooltip);
for (const type of ["pointermove", "pointerdown"]) {
  document.addEventListener(type, event => {
    pointer = event;
    showTooltip();
  });
}
document.addEventListener("scroll", showTooltip);
localise();
setInterval(count, 1000);
setInterval(refresh, REFRESH_MS);
document.addEventListener("visibilitychange", () => {
  follow();
  refresh();
});
follow();
