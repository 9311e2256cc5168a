// Chooses the view for the URL, keeps its data current, and draws the frame around it.
//
// A view is a function of the URL's parameters and a signal that ends with the view. It returns
// { title, parent, load(), render(data), actions(data), interval, topic }. The permissions on that topic, or on all with "",
// decide about its buttons.

import { h, patch } from "./dom.js";
import { counted, sentence } from "./format.js";
import { form, input } from "./forms.js";
import { api, go, here, parameters, pause, session, url } from "./page.js";
import { group, groups, transactions } from "./views/groups.js";
import { overview } from "./views/overview.js";
import { schema, schemas } from "./views/schemas.js";
import { security } from "./views/security.js";
import { broker, topic, topics } from "./views/topics.js";
import { znodes } from "./views/znodes.js";
import { badge, button, card, empty, icon, link, loading } from "./widgets.js";

const VIEWS = { "": overview, broker, topics, topic, groups, group, transactions, schemas, schema, security, znodes };
const SECTIONS = ["Overview", "Topics", "Groups", "Transactions", "Schemas", "Security", "Znodes"];
const SILENCE_MS = 5000;
const [side, main] = [document.getElementById("side"), document.getElementById("main")];
const pathOf = (section) => (section === "Overview" ? "/" : `/${section.toLowerCase()}`);
const brand = () => h(".brand", h("img", { src: "static/logo.svg", alt: "" }), "duolog");

let shown = null; // the view with its data, its error, its timer and the controller of its signal
let health = ["", "Connecting"];
let hasZnodes = true;

function open() {
  const focused = main.contains(document.activeElement) && document.activeElement.href;
  shown?.ending.abort();
  shown = null;
  document.querySelectorAll("dialog").forEach((each) => each.close());
  document.body.classList.toggle("locked", session.needsLogin);
  main.replaceChildren();
  if (session.needsLogin) return showLogin();
  const ending = new AbortController();
  const view = VIEWS[here().slice(1)](parameters(), ending.signal);
  const denied = session.user && "topic" in view ? api("denied", { name: view.topic }).catch(() => []) : [];
  shown = { view, ending, denied, loads: 0 };
  document.title = `${view.title} · duolog`;
  draw();
  load().then(() => {
    if (!focused || document.activeElement !== document.body) return;
    ([...main.querySelectorAll("a")].find((each) => each.href === focused) ?? main).focus();
  });
}

async function load() {
  const own = shown;
  if (!own) return;
  const turn = ++own.loads;
  const isCurrent = () => own === shown && turn === own.loads;
  const show = (result) => isCurrent() && Object.assign(own, result) && draw();
  const silence = setTimeout(show, SILENCE_MS, { error: { status: 0, message: "There is no answer yet." } });
  const result = await own.view.load().then((data) => ({ data, error: null }), (error) => ({ error }));
  const denied = await own.denied;
  if (own === shown) session.denied = denied;
  clearTimeout(silence);
  setTimeout(() => isCurrent() && !document.hidden && load(), result.data?.interval ?? own.view.interval ?? 1000);
  show(result);
}

function draw() {
  if (!shown) return;
  const { view, error } = shown;
  const isDisconnected = error && (error.status === 0 || error.status === 503);
  const data = error && !isDisconnected ? undefined : shown.data;
  let body = loading();
  if (data) body = view.render(data);
  else if (error) {
    const title = isDisconnected ? "Disconnected" : { 403: "No permission", 404: "Not found" }[error.status];
    body = card(null, null, empty(title ?? "The request failed", sentence(error.message), "bad"));
  }
  patch(main, [
    h("header.top",
      h(".title", view.parent && [link(view.parent, pathOf(view.parent)), icon("closed")], h("h1", view.title)),
      h(".tools", data && view.actions?.(data))),
    h(".notice.warn", { role: "alert" },
      data && isDisconnected && [h("b", "Disconnected. "), "This is the last known state. ", sentence(error.message)]),
    h(`.view.${data && isDisconnected ? "stale" : ""}`, { "aria-busy": String(!data && !error) }, body),
  ]);
  drawSide();
}

function drawSide() {
  const current = shown?.view.parent ?? shown?.view.title;
  const entry = (name) =>
    h("a", { href: url(pathOf(name)), "aria-current": name === current && "page" }, icon(name.toLowerCase()), name);
  patch(side, [
    brand(),
    h("nav", { "aria-label": "Main" }, SECTIONS.filter((each) => hasZnodes || each !== "Znodes").map(entry)),
    h("footer",
      session.isReadOnly && badge("Read-only", "warn"),
      h(`a.${health[0]}`, { href: "./" }, h(`i.dot.${health[0]}`), health[1]),
      button([icon("theme"), "Switch theme"], switchTheme, "plain"),
      session.user && button([icon("leave"), `Log out ${session.user}`], logOut, "plain")),
  ]);
}

function switchTheme() {
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  localStorage.theme = (localStorage.theme ?? preferred) === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = localStorage.theme;
}

function showLogin() {
  const fields = [
    input("User", "user", { required: true, autocomplete: "username" }),
    input("Password", "password", { type: "password", required: true, autocomplete: "current-password" }),
  ];
  const submit = async (values) => {
    localStorage.session = (await api("login", values)).token;
    location.reload();
  };
  document.title = "Log in · duolog";
  main.append(h(".card.login", brand(), h("p.muted", "Log in with your credentials for the brokers."),
    form(fields, h("button.primary", "Log in"), submit)));
  main.querySelector("input").focus();
}

async function logOut() {
  await api("logout").catch(() => null);
  localStorage.removeItem("session");
  sessionStorage.clear();
  location.assign("./");
}

async function watchHealth() {
  while (!session.needsLogin) {
    const found = await api("health").catch(() => null);
    hasZnodes = found?.hasZnodes ?? hasZnodes;
    if (!found?.isReachable) health = ["bad", "Disconnected"];
    else if (found.outage) health = ["bad", "Outage"];
    else if (found.findings.length) health = ["warn", counted(found.findings.length, "problem")];
    else health = found.isPartlyChecked ? ["", "Partly checked"] : ["good", "Healthy"];
    drawSide();
    await pause(1000);
  }
}

addEventListener("click", (event) => {
  const target = event.target.closest("a")?.getAttribute("href");
  if (!target || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  if (target === "#main") main.focus();
  else go(target);
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  main.querySelector("[type=search]")?.focus();
});
addEventListener("popstate", open);
addEventListener("navigate", open);
addEventListener("redraw", draw);
addEventListener("reload", load);
document.addEventListener("visibilitychange", load);

document.documentElement.dataset.theme = localStorage.theme ?? "";
document.getElementById("toasts").showPopover(); // screen readers announce changes only in a visible region
Object.assign(session, await api("session").catch(() => null));
open();
watchHealth();
