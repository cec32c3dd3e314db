// Adds live updates, local times and chart tooltips. Without it, pages still work and reload every ten seconds.

// Relative to this script, so that it works below a proxy's sub-path.
const LIVE_URL = new URL("live", document.currentScript.src);

// How old a page may get although nothing has changed: sentences have ages in them.
const REFRESH_MS = 5000;
// How far the reader's clock is ahead of the database's: what is seen soonest after it was read shows it best. Further apart than
// this, one of them was set.
let ahead = Infinity;
const SET_MS = 60000;
// An answer that takes longer than the first makes the page say that it is old. After the second, it is asked for again.
const STALE_MS = 3000;
const GIVE_UP_MS = 20000;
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

// Writing the same text again would end a selection.
function show(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function count(root = document) {
  const now = Date.now() - ahead;
  for (const time of root.querySelectorAll("time[data-age]")) {
    show(time, age(Math.max(0, (now - Date.parse(time.dateTime)) / 1000)));
  }
  const secondsUntil = end => Math.max(0, (Date.parse(end) - now) / 1000);
  for (const time of root.querySelectorAll("time[data-countdown]")) {
    show(time, Math.ceil(secondsUntil(time.dateTime)) + " s");
  }
  for (const bar of root.querySelectorAll("progress[data-until]")) {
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
function localise(root) {
  const clock = root.querySelector("time[data-clock]");
  if (clock) {
    const now = Date.now() - Date.parse(clock.dateTime);
    ahead = Math.abs(now - ahead) > SET_MS ? now : Math.min(ahead, now);
    clock.title = clock.textContent;
    clock.textContent = local(clock);
  }
  for (const time of root.querySelectorAll("time[data-moment]")) {
    time.title = time.textContent;
    time.textContent = local(time);
  }
  for (const time of root.querySelectorAll("time[data-age]")) {
    time.title = local(time) + " (" + time.title + ")";
  }
  for (const time of root.querySelectorAll("time[data-time]")) {
    time.title = local(time) + " (" + time.title + ")";
    time.textContent = timeOfDay.format(new Date(time.dateTime));
  }
  localiseCharts(root);
}

const hourAndMinute = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
const timeOfDay = new Intl.DateTimeFormat(undefined, { ...hourAndMinute, second: "2-digit" });
const tickFormats = {
  time: new Intl.DateTimeFormat(undefined, hourAndMinute),
  date: new Intl.DateTimeFormat(undefined, { month: "numeric", day: "numeric", ...hourAndMinute }),
};

// Converts axis labels to local time and takes over the native tooltips, which appear late and never on touch screens.
function localiseCharts(root) {
  for (const tick of root.querySelectorAll("[data-tick]")) {
    tick.textContent = tickFormats[tick.dataset.tick].format(new Date(tick.dataset.at));
  }
  for (const title of root.querySelectorAll("title[data-at]")) {
    // The first line is the time.
    const times = [title.dataset.at, title.dataset.until].filter(Boolean).map(time => inWords.format(new Date(time)));
    title.parentNode.dataset.tooltip = title.textContent.replace(/.*/, times.join(" – "));
    title.remove();
  }
}

const tooltip = Object.assign(document.createElement("div"), { id: "tooltip", role: "tooltip", hidden: true });
let pointer;

function showTooltip() {
  const layers = pointer ? document.elementsFromPoint(pointer.x, pointer.y) : [];
  // The samples' hover areas cover an outage's band, so only a sample's own dot comes before it.
  const target = (layers.find(layer => layer.matches("circle, rect.outage")) ?? layers[0])?.closest("[data-tooltip]");
  tooltip.hidden = !target;
  if (!target) return;
  tooltip.textContent = target.dataset.tooltip;
  // To the left of the pointer, so that it doesn't cover the newest data.
  tooltip.style.left = Math.max(0, pointer.x - tooltip.offsetWidth - 12) + "px";
  tooltip.style.top = Math.max(0, pointer.y - tooltip.offsetHeight / 2) + "px";
}

const stale = document.getElementById("stale");
let title = document.title;

function setStale(isStale, isRefused = false) {
  stale.hidden = !isStale;
  document.getElementById("unanswered").hidden = isRefused;
  document.getElementById("refused").hidden = !isRefused;
  // An error page has no clock.
  const updated = document.getElementById("updated");
  updated.lastElementChild.textContent = document.querySelector("#clock time")?.textContent ?? "";
  updated.hidden = !updated.lastElementChild.textContent;
  // All that a tab in the background shows.
  document.title = isStale ? stale.dataset.title + " · " + title : title;
}

// What the reader has typed or opened stays as it is.
const KEEP_INPUT = {
  beforeNodeMorphed: node => node.nodeName !== "FORM",
  beforeAttributeUpdated: name => name !== "open",
};

async function refresh() {
  if (asking) return;
  asking = true;
  const began = Date.now();
  const overdue = setTimeout(setStale, STALE_MS, true);
  try {
    const answer = await fetch(location.href, { signal: AbortSignal.timeout(GIVE_UP_MS) });
    if (answer.status === 401 || answer.status === 403) return setStale(true, true);
    const received = new DOMParser().parseFromString(await answer.text(), "text/html");
    // A proxy's error page has no such element, which throws.
    const page = received.getElementById("page");
    localise(page);
    count(page);
    Idiomorph.morph(document.getElementById("page"), page, { callbacks: KEEP_INPUT });
    title = received.title;
    setStale(false);
    showTooltip();
    // A browser does not reconnect after an error page.
    if (news?.readyState === EventSource.CLOSED) follow();
  } catch {
    setStale(true);
  } finally {
    clearTimeout(overdue);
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

// The pages show local times, so a filter takes them too: a time without a zone gets the reader's offset at that time.
function addOffset(input) {
  const [, day, hour = "0", rest = ":00"] = /^(?:(\d{4}-\d\d-\d\d)[ T]?)?(?:(\d\d?)(:\d\d(?::\d\d)?))?$/.exec(input.value.trim()) ?? [];
  if (!day && !/^\s*\d\d?:\d\d(:\d\d)?\s*$/.test(input.value)) return;
  const time = day ? new Date(`${day}T${hour.padStart(2, "0")}${rest}`) : new Date();
  const minutes = -time.getTimezoneOffset();
  if (!minutes) return;
  const digits = number => String(Math.floor(number)).padStart(2, "0");
  input.value = `${input.value.trim()} ${minutes < 0 ? "-" : "+"}${digits(Math.abs(minutes) / 60)}:${digits(Math.abs(minutes) % 60)}`;
}

for (const zone of document.querySelectorAll("[data-zone]")) zone.textContent = inWords.resolvedOptions().timeZone;
document.addEventListener("submit", event => event.target.querySelectorAll("[data-when]").forEach(addOffset));
// After Back, a browser would show what was typed for the next page above this one's results.
addEventListener("pageshow", () => document.getElementById("filter")?.reset());
document.body.append(tooltip);
for (const type of ["pointermove", "pointerdown"]) {
  document.addEventListener(type, event => {
    pointer = event;
    showTooltip();
  });
}
document.addEventListener("scroll", showTooltip);
localise(document);
setInterval(count, 1000);
setInterval(refresh, REFRESH_MS);
document.addEventListener("visibilitychange", () => {
  follow();
  refresh();
});
follow();
