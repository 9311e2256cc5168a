// The parts from which views are built.

import { h } from "./dom.js";
import { number } from "./format.js";
import { here, parameters, remember, session, url } from "./page.js";

const ICONS = {
  overview: "M3 12h4l3-7 4 14 3-7h4",
  topics: "M4 5h16v4H4zM4 13h16M4 18h10",
  groups: "M9 5a3 3 0 1 0 .01 0M3 19c0-6 12-6 12 0M16 5c3 1 3 5 0 6M18 15c2 .7 3 2 3 4",
  transactions: "M4 8h15l-4-4M20 16H5l4 4",
  schemas: "M9 4C4 4 9 12 4 12c5 0 0 8 5 8M15 4c5 0 0 8 5 8-5 0 0 8-5 8",
  security: "M12 3l8 3c0 8-2 12-8 15-6-3-8-7-8-15z",
  znodes: "M4 3h6v5H4zM14 10h6v4h-6zM14 17h6v4h-6zM7 8v11h7M7 12h7",
  good: "M12 3a9 9 0 1 0 .01 0M8 12l3 3 5-6",
  bad: "M12 4l9 16H3zM12 10v4M12 17v.1",
  empty: "M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5",
  theme: "M20 14A8 8 0 1 1 10 4c-2 7 3 12 10 10",
  leave: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
  leaf: "M12 11a1 1 0 1 0 .01 0",
  closed: "M10 7l5 5-5 5",
  open: "M7 10l5 5 5-5",
};
const PAGE_ROWS = 50;
const collator = new Intl.Collator("en", { numeric: true });

export const icon = (name) =>
  h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }));
export const badge = (text, tone = "") => h(`span.badge.${tone}`, text);
export const link = (text, path, values) => h("a", { href: url(path, values) }, text);
export const topicLink = (name) => link(name, "/topic", { name });
export const button = (text, onclick, style = "") => h(`button.${style}`, { type: "button", onclick }, text);
/** A button that changes something. A read-only console has none, nor a user who lacks the ACL's `operation`. */
export const action = (text, onclick, style = "", operation = "") =>
  !session.isReadOnly && !session.denied.includes(operation) && button(text, onclick, style);
export const empty = (title, text, symbol = "empty") => h(".empty", icon(symbol), h("h3", title), h("p", text));
export const loading = () => h(".loading", { role: "status", "aria-label": "Loading" }, h("i"), h("i"), h("i"));
export const facts = (entries) => h("dl.facts", entries.map(([name, value]) => [h("dt", name), h("dd", value)]));

export const card = (title, tools, ...body) =>
  h("section.card", (title || tools) && h("header", title && h("h2", title), tools), body);

export const stats = (entries, style = "stats.card") =>
  h(`dl.${style}`, Object.entries(entries).map(([name, value]) => h("div", h("dt", name), h("dd", value))));

export function tabs(names, current, values) {
  const tab = (name) => {
    const href = url(here(), { ...values, tab: name.toLowerCase() });
    return h("a", { href, "aria-current": name.toLowerCase() === current && "page" }, name);
  };
  return h("nav.tabs", { "aria-label": "Sections" }, names.map(tab));
}

export function filterBox(label, then) {
  const oninput = (event) => {
    remember({ filter: event.target.value, page: "" });
    then?.();
  };
  return h("input", { type: "search", placeholder: label, "aria-label": label, value: parameters().filter, oninput });
}

export function toggle(label, name, then) {
  const onchange = (event) => {
    remember({ [name]: event.target.checked && "1", page: "" });
    then?.();
  };
  return h("label.toggle", h("input", { type: "checkbox", checked: name in parameters(), onchange }), label);
}

export function pager(page, size, count, turn) {
  const end = Math.min((page + 1) * size, count);
  const step = (text, to, disabled) => h("button.small", { type: "button", disabled, onclick: () => turn(to) }, text);
  return (count > size || page > 0) && h("footer",
    h("span.muted", `${number(page * size + 1)}–${number(end)} of ${number(count)}`),
    step("Previous", page - 1, page === 0), step("Next", page + 1, end === count));
}

/** A column shows the field `key` of a row, or the result of `show(value, row)`. */
export const column = (title, key, show = (value) => value ?? "–", style = "") => ({ title, key, show, style });
export const numeric = (title, key, show = number) => column(title, key, show, "right");
export const actions = (show) => column("", null, (_, row) => h(".row-actions", show(row)), "right");

export function grid(columns, rows, heading = (each) => h(`th.${each.style}`, each.title)) {
  const line = (row) => h("tr", columns.map((each) => h(`td.${each.style}`, each.show(row[each.key], row))));
  return h(".scroll", h("table", h("thead", h("tr", columns.map(heading))), h("tbody", rows.map(line))));
}

/** A table whose filter, order and page are in the URL. A second one in a view needs a prefix. */
export function table(columns, all, whenEmpty, prefix = "") {
  if (!all.length) return whenEmpty;
  const { filter = "", [`${prefix}sort`]: sort = "", [`${prefix}page`]: wanted } = parameters();
  const texts = (row) => columns.filter((each) => !each.style.startsWith("right")).map((each) => row[each.key]);
  const rows = all.filter((row) => texts(row).join("\n").toLowerCase().includes(filter.toLowerCase()));
  if (!rows.length) return empty("No matches", `Nothing contains “${filter}”.`);
  const [key, sign] = sort[0] === "-" ? [sort.slice(1), -1] : [sort, 1];
  if (key) rows.sort((a, b) => sign * (a[key] - b[key] || collator.compare(a[key], b[key])));
  const page = Math.max(Math.min(parseInt(wanted) || 0, Math.ceil(rows.length / PAGE_ROWS) - 1), 0);
  const heading = (each) => {
    const order = each.key === key && (sign > 0 ? "ascending" : "descending");
    const onclick = () => remember({ [`${prefix}sort`]: sort === each.key ? `-${each.key}` : each.key });
    return h(`th.${each.style}`, { "aria-sort": order }, each.title && button(each.title, onclick, "plain"));
  };
  return [
    grid(columns, rows.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS), heading),
    pager(page, PAGE_ROWS, rows.length, (to) => remember({ [`${prefix}page`]: to })),
  ];
}
