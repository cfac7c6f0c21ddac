// The content of each section, in the order of the page. These functions only lay out what the status report says.

import { age, badge, count, detail, element, eventLink, h, link, milliseconds, none, number, remaining, remark, table } from "./elements.js";

const RECENT_ERROR_MS = 5 * 60000;
const EVENTS_SHOWN = 8;

export function headline({ verdict, starting, attention, detour, can_change: canChange, answered_by: member }) {
  if (starting) return ["unknown", `${member} is starting`];
  if (verdict === "down") return ["bad", "Down: keys cannot be used"];
  if (!canChange) return ["bad", "No quorum: keys cannot be changed"];
  if (verdict === "degraded") return ["warning", "Degraded"];
  if (verdict === "no-redundancy") return ["warning", "Working, without redundancy"];
  return attention.length > 0 || detour ? ["warning", "Working, but needs attention"] : ["good", "All is well"];
}

const actions = ({ command, event }) => h("p.actions", command ? h("code", command) : null, event ? eventLink(event, `More: ${event}`) : null);

const list = (title, items) => items.length > 0 && h("div.steps", h("h2", title), h("ol", items));
export const steps = (all) => list("What to do", all.map((step) => h("li", h("p", step.text), actions(step))));

export function health(state) {
  const lines = [...state.findings.map((text) => h("li", text)), ...state.notes.map((text) => h("li.muted", text))];
  if (state.backup && !state.attention.some(({ kind }) => kind.endsWith("backup"))) {
    lines.push(h("li.muted", state.backup));
  }
  // The headline replaces the first words.
  const summary = state.summary.slice(state.summary.indexOf(": ") + 2);
  const item = ({ kind, text, step }) => element("li", { "data-kind": kind }, h("p", h("bdi", text)), detail(step.text), actions(step));
  return [
    h("p.summary", summary),
    state.detour && h("p.summary", h("strong", state.detour)),
    lines.length > 0 && h("ul.findings", lines),
    steps(state.steps),
    // Requests have the next section.
    list("Needs attention", state.attention.filter(({ kind }) => kind !== "approval").map(item)),
  ];
}

function approvals({ approvals, approval_count: total, now }) {
  if (approvals.length === 0) return null;
  const row = (request) => [
    request.request,
    [h("bdi", request.what), detail(request.step.text), actions(request.step)],
    h("bdi", request.requester),
    [
      badge("warning", request.approved ? "approved, not yet run" : `${request.approvals} of ${request.required}`),
      detail(h("bdi", request.approved_by.join(", "))),
    ],
    remaining(request.expires_at, now),
  ];
  return [
    table(["Request", "From", "Approvals", "Expires"], approvals.map(row)),
    total > approvals.length && remark(`These are the oldest ${approvals.length} of ${number(total)}.`),
  ];
}

function revocations({ revocations }) {
  if (revocations.length === 0) return null;
  const row = ({ member, name, removed, lacks }) => [
    member,
    [h("bdi", name), " ", h("span.muted", member), removed && detail("removed")],
    lacks.map((text) => h("div", h("bdi", text))),
  ];
  return [table(["Member that is away", "May still serve without"], revocations.map(row))];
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
  if (member.answers === false) return badge("bad", "no answer");
  if (member.starting) return badge("unknown", "starting");
  if (member.in_sync) return badge("good", "in sync");
  if (member.awaits_operator) return [badge("warning", "waits for readmission"), detail(member.reason)];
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
  return [table(titles, state.members.map(row)), !state.limited && remark(state.service)];
}

// The rows of a search, or of the objects that some member lacks.
function objectTable(rows) {
  const places = (cells) => {
    const present = cells.filter((cell) => cell.present).map((cell) => cell.member);
    const others = cells.filter((cell) => !cell.present);
    return [
      present.length > 0 && h("div", badge("good", present.join(", "))),
      others.map(({ member, missing, state }) => h("div", badge(missing ? "warning" : "unknown", member), " ", state)),
    ];
  };
  const row = (object) => [
    object.object,
    [h("bdi", object.name || "(no label)"), detail(`id:${object.object}`)],
    object.partition ? h("bdi", object.partition) : none(),
    object.kind,
    object.protection.join(", ") || none(),
    places(object.members),
  ];
  return table(["Name", "Partition", "Kind", "Protection", "Members"], rows.map(row));
}

export function found({ error, rows, more }) {
  if (error) return [h("p.empty", `Not known: ${error}`)];
  if (rows.length === 0) return [h("p.empty", "No name, and no word of a name, begins with this text.")];
  return [objectTable(rows), more && remark(`These are the first ${rows.length}. Type more of the name to see others.`)];
}

function coverage({ gaps: { error, rows, more, summary }, list_coverage: command }) {
  if (error) return [h("p.empty", `Not known: ${error}`)];
  return [
    h("p.empty", `${summary}.`),
    rows.length > 0 && objectTable(rows),
    more && remark(`These are the first ${rows.length}. `, h("code", command), " lists all."),
  ];
}

function partitions({ partitions: { error, rows, total }, list_partitions: command }) {
  if (error) return [h("p.empty", `Not known: ${error}`)];
  const usage = ([used, quota]) => {
    if (quota === null) return number(used);
    const text = `${number(used)} of ${number(quota)}`;
    return used >= 0.9 * quota ? badge("warning", text) : text;
  };
  const row = ({ name, objects, bytes, calls, deleted }) => [
    name,
    link({ "data-partition": name, title: "List its keys and values" }, h("bdi", name)),
    usage(objects),
    usage(bytes),
    calls === null ? none() : `${number(calls)}/s`,
    number(deleted),
  ];
  return [
    table(["Partition", "Objects", "Bytes", "Quota of calls", "Deleted and kept"], rows.map(row)),
    total > rows.length &&
      remark(`These are the fullest ${rows.length} of ${number(total)}. `, h("code", command), " lists all."),
  ];
}

function callerTable(title, callers, now) {
  const error = ({ time, operation, member, result, reason }) =>
    h(
      "div.error",
      badge(now - time < RECENT_ERROR_MS ? "warning" : "unknown", result),
      " ",
      h("span.muted", `${operation} at ${member}, `, age(time, now)),
      detail(h("bdi", reason)),
    );
  const connection = ({ connected, removed, connections }) => [
    connected ? badge("good", "connected") : badge("unknown", removed ? "removed" : "not connected"),
    detail(connections.map(({ member, count }) => `${count} at ${member}`).join(", ")),
  ];
  const row = (caller) => [
    `${caller.kind} ${caller.name}`,
    [h("bdi", caller.name), detail(caller.kind)],
    connection(caller),
    [number(caller.operations), caller.last_seen !== null && detail("seen ", age(caller.last_seen, now))],
    number(caller.errors),
    caller.last_errors.length ? caller.last_errors.map(error) : none(),
  ];
  return table([title, "Connections", "Operations", "Errors", "Last errors"], callers.map(row));
}

function applications({ callers, callers_unknown: unknown, now }) {
  const connected = callers.filter((caller) => caller.is_application && caller.connected);
  const earlier = callers.filter((caller) => caller.is_application && !caller.connected);
  const operators = callers.filter((caller) => !caller.is_application);
  const group = (key, title, rows) => rows.length > 0 && element("div.callers", { "data-key": key }, callerTable(title, rows, now));
  return [
    group("connected", "Connected now", connected) || h("p.empty", `No application is ${unknown.length > 0 ? "known to be " : ""}connected.`),
    group("earlier", "Earlier callers", earlier),
    group("operators", "Operators", operators),
    unknown.length > 0 && remark(`The callers of ${unknown.join(", ")} are not known.`),
  ];
}

function events(state, { hasAllEvents }) {
  if (state.activity_error) return [h("p.empty", `Not known: ${state.activity_error}`)];
  const focused = document.activeElement.closest("#events li")?.dataset.key;
  const nameOf = (member) => state.members.find((row) => row.member === member)?.name ?? "";
  const key = ({ code, member, message }) => `${code} ${member} ${message}`;
  const item = (event) => {
    const { at, code, level, member, authors, message, times } = event;
    const about = [authors.join() !== member && `logged by ${authors.join(", ")}`, times > 1 && `${times} times`].filter(Boolean);
    return element(
      "li",
      { "data-key": key(event) },
      h("span.muted", age(at, state.now)),
      eventLink(code, code),
      h("span", h("bdi", nameOf(member)), " ", h("span.muted", member)),
      h("div", level !== "info" && [badge(level === "error" ? "bad" : "warning", level), " "], h("bdi", message), about.length > 0 && detail(about.join("; "))),
    );
  };
  // Newer events must not push away the one that has the keyboard's focus.
  const shown = state.events.filter((event, index) => hasAllEvents || index < EVENTS_SHOWN || key(event) === focused);
  const older = state.events.length - EVENTS_SHOWN;
  return [
    shown.length ? h("ol.events", shown.map(item)) : h("p.empty", "No events."),
    older > 0 && link({ id: "older-events", "aria-expanded": hasAllEvents }, `${hasAllEvents ? "Hide" : "Show"} ${count(older, "older event")}`),
    state.silent.length > 0 && remark(`No answer from ${state.silent.join(", ")}: the events there are missing.`),
  ];
}

// A section without content is hidden.
export const SECTIONS = { approvals, revocations, tolerance, members, coverage, partitions, applications, events };
