// Fetches `state` every two seconds and shows it, searches, and explains events.

import { $, clock, eventLink, fill, h } from "./elements.js";
import { SECTIONS, found, headline, health, steps } from "./sections.js";

const REFRESH_MS = 2000;
// Longer than the time that the command waits for the member, so that its reason arrives first.
const TIMEOUT_MS = 8000;
// Older data is not shown, for example after the machine has slept.
const STALE_MS = 12000;

const request = (path, options) => fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });

let latest = null;
let lastContact = null;
const choices = { hasAllEvents: false, partition: "" };

function showHealth(tone, title, content) {
  $("#health").className = `card ${tone}`;
  // Screen readers announce every change of this element.
  if ($("#headline").textContent !== title) $("#headline").textContent = title;
  document.title = `${title} · keyraft`;
  fill($("#health"), content);
}

// What a member knows while it starts is outdated, and an application learns only the members.
function hasSection(id) {
  return latest !== null && !latest.starting && (!latest.limited || id === "members");
}

function showSections() {
  for (const [id, section] of Object.entries(SECTIONS)) {
    const content = hasSection(id) ? section(latest, choices) : null;
    $(`#${id}`).hidden = content === null;
    if (content) fill($(`#${id}`), content);
  }
  $("#keys").hidden = $("nav").hidden = !hasSection("keys");
}

function show(state) {
  [latest, lastContact] = [state, Date.now()];
  showHealth(...headline(state), health(state));
  showSections();
  $("#label").textContent = state.label;
  $("#updated").textContent = `${clock(lastContact)} from ${state.answered_by}`;
  search();
}

// Hides everything that was known, because it may be wrong by now.
function showUnknown({ title, reason, steps: advice = [] }) {
  latest = null;
  const summary = h("p.summary", "The health of the group is not known.", reason ? ` Reason: ${reason}` : null);
  showHealth("unknown", title, [summary, steps(advice)]);
  showSections();
  $("#updated").textContent = lastContact ? `last contact ${clock(lastContact)}` : "";
}

// Searching. Each refresh repeats the search, so that its members are as fresh as the rest.

let isSearching = false;

const query = () => `${choices.partition}\n${$("#name").value.trim()}`;

async function search() {
  const asked = query();
  $("#partition").hidden = !choices.partition;
  $("#partition bdi").textContent = choices.partition;
  if (asked === "\n") return fill($("#keys"), []);
  if (isSearching || !hasSection("keys")) return;
  isSearching = true;
  let result;
  try {
    const response = await request("search", { method: "POST", body: asked });
    result = response.status === 413 ? { rows: [] } : await response.json();
  } catch {
    result = { error: "the command that serves this page does not answer" };
  }
  isSearching = false;
  if (query() === asked) fill($("#keys"), found(result));
  else search();
}

function choosePartition(name) {
  choices.partition = name;
  if (name) $("#name").value = "";
  $("#name").focus();
  search();
}

// The explanation of an event opens above the page, which keeps its place and its focus.

function paragraph(text) {
  const words = (part) => part.split(/(KR\d{4})/).map((piece, index) => (index % 2 ? eventLink(piece, piece) : piece));
  return h("p", text.split("`").map((part, index) => (index % 2 ? h("code", part) : words(part))));
}

async function explain(code) {
  const known = await request(`events/${encodeURIComponent(code)}`).then((response) => response.json()).catch(() => null);
  $("#explanation h1").textContent = `${code} ${known?.name ?? ""}`;
  const unknown = [h("p", "The command that serves this page does not know this event, or does not answer.")];
  fill($("#explanation"), known ? [paragraph(known.meaning), h("h2", "What to do"), paragraph(known.remedy)] : unknown);
  if (!$("#explanation").open) $("#explanation").showModal();
}

document.addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  if (!button) return;
  if (button.dataset.event) explain(button.dataset.event);
  if (button.dataset.partition !== undefined) choosePartition(button.dataset.partition);
  if (button.id === "close") $("#explanation").close();
  if (button.id === "older-events") {
    choices.hasAllEvents = !choices.hasAllEvents;
    showSections();
  }
});
$("#name").addEventListener("input", search);

// Refreshing.

async function refresh() {
  let response, body;
  try {
    const token = new URLSearchParams(location.hash.slice(1)).get("token");
    if (token) {
      // If this is refused, the browser may have the session already. The next request shows that.
      await request("session", { method: "POST", body: token });
      history.replaceState(null, "", location.pathname);
    }
    response = await request("state");
    if (response.status !== 401) body = await response.json();
  } catch {
    const text = "Check the connection to the machine. If the command has ended, run it again and open its new link.";
    const reason = "the command that serves this page does not answer.";
    return showUnknown({ title: "No contact with the dashboard", reason, steps: [{ text }] });
  }
  if (response.status === 401) {
    const advice = [{ text: "Run the dashboard's command again, which prints a new link." }];
    showUnknown({ title: "This link is not valid", reason: "a link works once, for one browser.", steps: advice });
  } else if (response.ok) {
    show(body);
  } else {
    showUnknown(body);
  }
}

function hideStaleData() {
  if (latest !== null && Date.now() - lastContact > STALE_MS) {
    showUnknown({ title: "Waiting for new data", reason: "the last answer is too old." });
  }
}

async function refreshForever() {
  try {
    await refresh();
  } finally {
    setTimeout(refreshForever, REFRESH_MS);
  }
}

setInterval(hideStaleData, 1000);
document.addEventListener("visibilitychange", hideStaleData);
refreshForever();
