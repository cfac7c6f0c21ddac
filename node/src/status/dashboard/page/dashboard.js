// Fetches `state` every two seconds and shows it. Labels and errors come from applications, so every text enters the
// page as a text node. The content security policy forbids the functions that parse HTML.

const REFRESH_MS = 2000;
// Longer than the time that the command waits for the member, so that its reason arrives first.
const TIMEOUT_MS = 8000;
// Older data is not shown, for example after the machine has slept.
const STALE_MS = 12000;
const RECENT_ERROR_MS = 5 * 60000;
const EVENTS_SHOWN = 8;

const $ = (selector) => document.querySelector(selector);

// Creates an element. `tag` may have classes: "p.muted". Children that are false or null are left out.
function element(tag, attributes, ...children) {
  const [name, ...classes] = tag.split(".");
  const node = document.createElement(name);
  if (classes.length) node.className = classes.join(" ");
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  node.append(...children.flat().filter((child) => child !== false && child != null));
  return node;
}

const h = (tag, ...children) => element(tag, {}, ...children);

// Makes the children of `parent` equal to `wanted`, and keeps the nodes that it can. A refresh therefore loses
// neither the keyboard focus, nor a selection, nor an opened list. Nodes with a `data-key` are matched by it.
function update(parent, wanted) {
  const identity = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;
  const unused = [...parent.childNodes];
  const nodes = wanted.filter(Boolean).map((next) => {
    const index = unused.findIndex((node) => identity(node) === identity(next));
    if (index < 0) return next;
    const [node] = unused.splice(index, 1);
    if (node.nodeType === Node.TEXT_NODE) {
      if (node.data !== next.data) node.data = next.data;
      return node;
    }
    for (const name of node.getAttributeNames()) {
      if (name !== "open" && !next.hasAttribute(name)) node.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      if (node.getAttribute(name) !== value) node.setAttribute(name, value);
    }
    update(node, [...next.childNodes]);
    return node;
  });
  unused.forEach((node) => node.remove());
  nodes.forEach((node, index) => {
    if (parent.childNodes[index] !== node) parent.insertBefore(node, parent.childNodes[index] ?? null);
  });
}

// Formats.

const number = (value) => value.toLocaleString("en-US");
const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
const clock = (millis) => new Date(millis).toLocaleTimeString("en-GB");
const milliseconds = (micros) => (micros / 1000).toFixed(micros < 1000 ? 2 : micros < 100000 ? 1 : 0);

function age(at, now) {
  const seconds = Math.max(0, now - at) / 1000;
  const [unit, length] = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]].find(([, length]) => seconds >= length) ?? [];
  const text = seconds < 3 ? "now" : `${Math.floor(seconds / length)} ${unit} ago`;
  return element("time", { title: new Date(at).toString() }, text);
}

const badge = (tone, text) => h(`span.badge.${tone}`, text);
const detail = (...children) => h("div.detail", ...children);
const remark = (...children) => h("p.remark", ...children);
const none = () => h("span.muted", "–");
const eventLink = (code, text) => element("a", { href: `events/${encodeURIComponent(code)}` }, text);

// `rows` are a key and the cells. On a narrow screen, each cell shows its column's title.
function table(titles, rows) {
  const cell = (content, index) =>
    index === 0
      ? element("th", { scope: "row" }, content)
      : element("td", { "data-title": titles[index] }, h("div", content));
  return h(
    "table",
    h("thead", h("tr", titles.map((title) => element("th", { scope: "col" }, title)))),
    h("tbody", rows.map(([key, ...cells]) => element("tr", { "data-key": key }, cells.map(cell)))),
  );
}

// The sections, in the order of the page.

function headline({ verdict, can_change: canChange }) {
  if (verdict === "ok") return ["good", "All is well"];
  if (verdict === "no-redundancy") return ["warning", "Working, without redundancy"];
  if (verdict === "down") return ["bad", "Down: keys cannot be used"];
  if (!canChange) return ["bad", "No quorum: keys cannot be changed"];
  return ["warning", "Degraded"];
}

function steps(list) {
  const item = ({ text, command, event }) =>
    h("li", h("p", text), h("p.actions", command && h("code", command), event && eventLink(event, `More: ${event}`)));
  return list.length > 0 && h("div.steps", h("h2", "What to do"), h("ol", list.map(item)));
}

function health(state) {
  const lines = [...state.findings.map((text) => h("li", text)), ...state.notes.map((text) => h("li.muted", text))];
  if (state.backup) lines.push(h("li.muted", state.backup));
  // The headline replaces the first words.
  const summary = state.summary.slice(state.summary.indexOf(": ") + 2);
  return [h("p.summary", summary), lines.length > 0 && h("ul.findings", lines), steps(state.steps)];
}

function tolerance({ tolerance }) {
  const tile = (spare, verb) => {
    const [tone, text] =
      spare === null
        ? ["bad", `Keys cannot be ${verb} now.`]
        : spare === 0
          ? ["warning", `If one more fails, keys cannot be ${verb}.`]
          : ["good", `more may fail, and keys can still be ${verb}.`];
    return h(`p.card.tile.${tone}`, h("strong", spare === null ? "×" : String(spare)), " ", h("span", text));
  };
  return [tile(tolerance.changes, "created or deleted"), tile(tolerance.uses, "used")];
}

function sync(member) {
  // Without a quorum the in-sync set cannot change, so it still lists members that are down.
  if (!member.answers) return badge("bad", "no answer");
  if (member.in_sync) return badge("good", "in sync");
  return member.reason ? [badge("warning", "out of sync"), detail(member.reason)] : badge("warning", "catching up");
}

function load({ answers, share, rate }) {
  if (!answers) return none();
  if (share === null) return h("span.muted", "idle");
  return [
    h("div.share", `${Math.round(share * 100)} %`, element("progress", { value: share, "aria-hidden": true })),
    detail(`receives ${number(Math.round(rate))}/s`),
  ];
}

function members(state) {
  const latency = (pair) => (pair ? [`${milliseconds(pair[0])} ms`, detail(`p99 ${milliseconds(pair[1])} ms`)] : none());
  const token = ({ token_works: works }) => (works === null ? none() : works ? badge("good", "works") : badge("bad", "failed"));
  // Without a quorum, a member may still name the last primary.
  const primary = () => (state.can_change ? h("strong", "primary") : "last primary");
  const role = ({ role }) => (role === "primary" ? primary() : role);
  const row = (member) => [
    member.member,
    [h("bdi", member.name), " ", h("span.muted", member.member), detail(member.address)],
    [role(member), member.standby && detail("standby")],
    sync(member),
    [token(member), detail(member.token)],
    load(member),
    latency(member.uses),
    latency(member.changes),
    member.version,
  ];
  const titles = ["Member", "Role", "Sync", "Token", "Share of load", "Use latency", "Change latency", "Version"];
  return [table(titles, state.members.map(row)), remark(state.service)];
}

function keys({ gaps, objects }) {
  if (gaps.error) return [h("p.empty", `Not known: ${gaps.error}`)];
  const row = (gap) => [
    gap.object,
    [h("bdi", gap.label || "(no label)"), detail(`${gap.class}, object ${gap.object}`)],
    gap.missing.map(({ member, why }) => h("div", h("strong", member), " ", why)),
  ];
  const where = gaps.silent.length ? "every member that answers" : "every member";
  const complete = objects ? `None. The group has ${count(objects, "object")}, on ${where}.` : "The group has no keys yet.";
  return [
    gaps.total ? table(["Key", "Missing on"], gaps.rows.map(row)) : h("p.empty", complete),
    gaps.total > gaps.rows.length &&
      remark(`These are ${gaps.rows.length} of ${number(gaps.total)}. `, h("code", "keyraft coverage"), " lists all."),
    gaps.silent.length > 0 && remark(`No answer from ${gaps.silent.join(", ")}: more keys may be missing there.`),
  ];
}

function partitions({ partitions: { error, rows, total } }) {
  if (error) return [h("p.empty", `Not known: ${error}`)];
  const usage = ([used, quota]) => {
    if (quota === null) return number(used);
    const text = `${number(used)} of ${number(quota)}`;
    return used >= 0.9 * quota ? badge("warning", text) : text;
  };
  const row = ({ name, objects, bytes, calls, deleted }) => [
    name,
    h("bdi", name),
    usage(objects),
    usage(bytes),
    calls === null ? none() : `${number(calls)}/s`,
    number(deleted),
  ];
  return [
    table(["Partition", "Objects", "Bytes", "Quota of calls", "Deleted and kept"], rows.map(row)),
    total > rows.length &&
      remark(`These are the fullest ${rows.length} of ${number(total)}. `, h("code", "keyraft partition list"), " lists all."),
  ];
}

// Applications and events are remembered by each member.
function activity(state, content, what) {
  if (state.activity_error) return [h("p.empty", `Not known: ${state.activity_error}`)];
  const silent = state.silent.length > 0 && remark(`No answer from ${state.silent.join(", ")}: ${what} there are missing.`);
  return [...content, silent];
}

function applications(state) {
  const error = ({ at, operation, member, result, reason }) =>
    h(
      "div.error",
      badge(state.now - at < RECENT_ERROR_MS ? "warning" : "unknown", result),
      " ",
      h("span.muted", `${operation} at ${member}, `, age(at, state.now)),
      detail(h("bdi", reason)),
    );
  const row = (client) => [
    client.client,
    [h("bdi", client.client), detail("last seen ", age(client.last_seen, state.now))],
    number(client.operations),
    number(client.errors),
    client.last_errors.length ? client.last_errors.map(error) : none(),
  ];
  const content = state.applications.length
    ? table(["Application", "Operations", "Errors", "Last errors"], state.applications.map(row))
    : h("p.empty", "No application has called since the members started.");
  return activity(state, [content], "the calls");
}

function events(state) {
  const item = ({ at, code, level, members, message, times }) =>
    element(
      "li",
      { "data-key": `${code} ${message}` },
      h("span.muted", age(at, state.now)),
      eventLink(code, code),
      h("span.muted", members.join(", ")),
      h("div", level !== "info" && [badge(level === "error" ? "bad" : "warning", level), " "], h("bdi", message), times > 1 && detail(`${times} times`)),
    );
  const list = (rows) => h("ol.events", rows.map(item));
  const older = state.events.slice(EVENTS_SHOWN);
  const content = [
    state.events.length ? list(state.events.slice(0, EVENTS_SHOWN)) : h("p.empty", "No events."),
    older.length > 0 && h("details", h("summary", count(older.length, "older event")), list(older)),
  ];
  return activity(state, content, "the events");
}

const SECTIONS = { tolerance, members, keys, partitions, applications, events };

// Refreshing.

let lastContact = null;

function showHealth(tone, title, content) {
  $("#health").className = `card ${tone}`;
  // Screen readers announce every change of this element.
  if ($("#headline").textContent !== title) $("#headline").textContent = title;
  document.title = `${title} · keyraft`;
  update($("#health .content"), content);
  $("#details").hidden = $("nav").hidden = tone === "unknown";
}

function show(state) {
  lastContact = Date.now();
  showHealth(...headline(state), health(state));
  for (const [id, section] of Object.entries(SECTIONS)) update($(`#${id} .content`), section(state));
  $("#label").textContent = state.label;
  $("#updated").textContent = `${clock(lastContact)} from ${state.answered_by}`;
}

// Hides everything that was known, because it may be wrong by now.
function showUnknown(title, reason, step) {
  showHealth("unknown", title, [h("p.summary", "The health of the group is not known. ", reason), steps(step ? [step] : [])]);
  $("#updated").textContent = lastContact ? `last contact ${clock(lastContact)}` : "";
}

const request = (path, options) => fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });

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
    return showUnknown("No contact with the dashboard", "The command that serves this page does not answer.", {
      text,
      command: "keyraft dashboard",
    });
  }
  if (response.status === 401) {
    const step = { text: "Get a new link.", command: "keyraft dashboard" };
    showUnknown("This link is not valid", "A link works once, for one browser.", step);
  } else if (response.ok) {
    show(body);
  } else {
    const text = "Check this member on its machine. The others may still serve: ask one of them.";
    showUnknown("No contact with the member", `Reason: ${body.error}`, { text, command: "keyraft status" });
  }
}

function hideStaleData() {
  if (!$("#details").hidden && Date.now() - lastContact > STALE_MS) {
    showUnknown("Waiting for new data", "The last answer is too old.");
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
