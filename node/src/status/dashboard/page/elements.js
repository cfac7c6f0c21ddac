// Builds and updates the page's elements. Labels and errors come from applications, so every text enters the page as a
// text node. The content security policy forbids the functions that parse HTML.

export const $ = (selector) => document.querySelector(selector);

// Creates an element. `tag` may have classes: "p.muted". Children that are false or null are left out.
export function element(tag, attributes, ...children) {
  const [name, ...classes] = tag.split(".");
  const node = document.createElement(name);
  if (classes.length) node.className = classes.join(" ");
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  node.append(...children.flat(2).filter((child) => child !== false && child != null));
  return node;
}

export const h = (tag, ...children) => element(tag, {}, ...children);

// Replaces the content of a section. A refresh loses neither the keyboard focus, nor a selection, nor an opened list.
export function fill(section, wanted) {
  const focused = document.activeElement;
  update(section.querySelector(".content"), wanted.flat());
  // A node loses the focus when it moves, as a row does when newer ones arrive.
  if (document.activeElement !== focused) (focused.isConnected ? focused : section).focus({ preventScroll: true });
}

// Makes the children of `parent` equal to `wanted`, and keeps the nodes that it can. Nodes with a `data-key` are matched by it.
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

export const number = (value) => value.toLocaleString("en-US");
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const clock = (millis) => new Date(millis).toLocaleTimeString("en-GB");
export const milliseconds = (micros) => (micros / 1000).toFixed(micros < 1000 ? 2 : micros < 100000 ? 1 : 0);

function duration(millis) {
  const seconds = Math.max(0, millis) / 1000;
  const [unit, length] = [["d", 86400], ["h", 3600], ["min", 60]].find(([, length]) => seconds >= length) ?? ["s", 1];
  return `${Math.floor(seconds / length)} ${unit}`;
}

const time = (at, text) => element("time", { title: new Date(at).toString() }, text);
export const age = (at, now) => time(at, now - at < 3000 ? "now" : `${duration(now - at)} ago`);
export const remaining = (at, now) => time(at, `in ${duration(at - now)}`);

export const badge = (tone, text) => h(`span.badge.${tone}`, text);
export const detail = (...children) => h("div.detail", ...children);
export const remark = (...children) => h("p.remark", ...children);
export const none = () => h("span.muted", "–");
export const link = (attributes, ...children) => element("button.link", { type: "button", ...attributes }, ...children);
export const eventLink = (code, text) => link({ "data-event": code, "aria-haspopup": "dialog" }, text);

// `rows` are a key and the cells. On a narrow screen, each cell shows its column's title.
export function table(titles, rows) {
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
