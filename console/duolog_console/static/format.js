// Numbers, times and JSON as text.

import { h } from "./dom.js";

const NONE = "–";
const BOUNDS = { "<=": "≤ ", ">=": "≥ ", "~": "≈ " };
export const MAX_COLOURED = 50_000; // colours need an element for each token
export const MAX_DEPTH = 40;
const OPENERS = /^(the|this|a|an|no|all|you|invalid|unknown|cannot|brokers?|topics?|partitions?|groups?|subject|user|record) /;
const exact = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const number = (value) => (value == null ? NONE : exact.format(value >= 100 ? Math.round(value) : value));
/** `bound` tells how the true number relates to the value; it is empty if the value is exact. */
export const estimate = (value, bound) => (value == null ? NONE : (BOUNDS[bound] ?? "") + number(value));
export const compact = (value) => short.format(value);
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const capitalized = (text) => text.replace(/^./, (first) => first.toUpperCase());
/** Capitalises a message only if its first word can't be a name, such as that of a topic or a setting. */
export const sentence = (text) => (OPENERS.test(text) ? capitalized(text) : text);

/** Shows the parts of a text that stand in backticks as code. */
export const prose = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", part) : part));

export function bytes(count) {
  if (count == null) return NONE;
  const power = Math.min(Math.floor(Math.log2(count || 1) / 10), 4);
  return `${number(count / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(ms) {
  const units = [[86_400_000, "d"], [3_600_000, "h"], [60_000, "min"], [1000, "s"]];
  const [size, unit] = units.find(([each]) => ms >= each) ?? [1, "ms"];
  return `${number(ms / size)} ${unit}`;
}

export const isUtc = () => localStorage.zone === "UTC";
/** Returns the time in ms for the value of a datetime-local field. */
export const parseTime = (text) => new Date(isUtc() ? `${text}Z` : text).getTime();

/** Returns the time in the chosen zone as 2024-05-01 13:45:10.123. */
export function preciseTime(ms) {
  const local = new Date(isUtc() ? ms : ms - new Date(ms).getTimezoneOffset() * 60_000);
  if (!(ms > 0)) return NONE;
  return isNaN(local) ? String(ms) : local.toISOString().replace("T", " ").slice(0, -1);
}
/** Returns the chosen zone: UTC, or the local one, such as GMT+1. */
export const zone = (ms = Date.now()) => isUtc() ? "UTC" :
  new Intl.DateTimeFormat("en", { timeZoneName: "shortOffset" }).formatToParts(isNaN(new Date(ms)) ? 0 : ms).at(-1).value;
export const time = (ms) => preciseTime(ms).replace(/\.\d+$/, "");
/** Returns the time of day, with the date unless that is today. */
export const clock = (ms) => time(ms).replace(time(Date.now()).slice(0, 11), "");

/** Returns the heading and the formatter of a column of times. Across a change of the clocks, each names its zone. */
export function zoned(title, times, format) {
  const zones = new Set(times.filter((ms) => ms > 0).map(zone));
  if (zones.size > 1) return [title, (ms) => `${format(ms)} ${zone(ms)}`];
  return [`${title} (${[...zones][0] ?? zone()})`, format];
}

// A short list of numbers, such as the replicas of a partition, is one token and stays on its line.
const TOKENS = /"(?:[^"\\]|\\.)*"?(?:\s*:)?|\{\s*\}|\[[\d\s,.-]{0,60}\]|[{}[\],]|[^\s"{}[\],]+/g;

const ESCAPES = /\\ud[89ab][\da-f]{2}\\ud[c-f][\da-f]{2}|\\u[\da-f]{4}|\\./gi;
const KEPT_ESCAPED = /[\0-\x7f\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/u;

/** Turns "K\u00f6ln" into "Köln". Invisible characters keep their escapes, since they could disguise a text. */
function readable(string) {
  return string.replace(ESCAPES, (escape) => {
    const character = String.fromCharCode(...escape.split("\\u").slice(1).map((digits) => parseInt(digits, 16)));
    return character && !KEPT_ESCAPED.test(character) ? character : escape;
  });
}

/** Lays out JSON by its tokens, because JSON.parse would round large numbers. */
export function jsonTokens(text, isIndented) {
  let depth = 0;
  const line = () => (isIndented ? `\n${"  ".repeat(Math.min(Math.max(depth, 0), MAX_DEPTH))}` : "");
  return (text.match(TOKENS) ?? []).map((token) => {
    if (token === "{" || token === "[") return depth++, ["", token + line()];
    if (token === "}" || token === "]") return depth--, ["", line() + token];
    if (token === ",") return ["", `,${line() || " "}`];
    if (token[0] !== '"') return ["literal", token.replace(/\s/g, "").replaceAll(",", ", ")];
    return token.endsWith(":") ? ["key", `${readable(token)} `] : ["string", readable(token)];
  });
}

export const indented = (text) => jsonTokens(text, true).map(([, part]) => part).join("");

export function json(text, isIndented) {
  if (text.length > MAX_COLOURED) return isIndented ? indented(text) : text;
  return jsonTokens(text, isIndented).map(([kind, part]) => (kind ? h(`span.${kind}`, part) : part));
}

const PROTO_WORDS = "syntax|edition|package|import|option|message|enum|oneof|service|rpc|repeated|optional|required|reserved";
const PROTO = new RegExp(String.raw`(//.*|/\*[^]*?(?:\*/|$))|("(?:[^"\\\n]|\\.)*"?)|\b(\d+)\b|\b(${PROTO_WORDS})\b`);

/** Colours the source of a Protobuf schema. */
export function proto(text) {
  if (text.length > MAX_COLOURED) return text;
  const kinds = ["", "muted", "string", "literal", "key"]; // the text between matches, then the groups of PROTO
  return text.split(PROTO).map((part, at) => (part && at % 5 ? h(`span.${kinds[at % 5]}`, part) : part));
}

/** Returns lines of 16 bytes: their position, their hex digits, and their characters in ASCII. */
export function hexDump(digits) {
  const character = (pair) => (pair >= "20" && pair < "7f" ? String.fromCharCode(parseInt(pair, 16)) : "·");
  return digits.match(/.{1,32}/g).map((line, at) => {
    const pairs = line.match(/../g);
    const position = (at * 16).toString(16).padStart(4, "0");
    return [h("span.muted", position), `  ${pairs.join(" ").padEnd(47)}  `, h("span.string", pairs.map(character).join("")), "\n"];
  });
}

export const isJson = (data) => data.format !== "text" && data.format !== "hex";

/** Shows a key, a value or the data of a znode, as the server has rendered it. */
export function content(data, isIndented = false) {
  if (!data?.size) return h("span.muted", data ? "empty" : "null");
  if (data.printable) return [h("span.badge", "binary"), data.printable];
  return [isJson(data) ? json(data.text, isIndented) : data.text, data.isCut && h("span.muted", " …")];
}
