// Fields and dialogs.

import { h, patch } from "./dom.js";
import { sentence } from "./format.js";
import { reload } from "./page.js";
import { button } from "./widgets.js";

const labelled = (label, control) => h("label.field", h("span", label), control);

export const input = (label, name, more = {}) =>
  labelled(label, h("input", { name, autocomplete: "off", spellcheck: "false", ...more }));

export const textarea = (label, name, text = "", more = {}) =>
  labelled(label, h("textarea", { name, rows: 3, spellcheck: "false", "aria-label": label, ...more }, text));

export const checkbox = (label, name, more = {}) => h("label.toggle", h("input", { type: "checkbox", name, ...more }), label);

/** Each choice is a value, or a pair of a value and its text. */
export function select(label, name, choices, current, more = {}) {
  const options = choices
    .map((each) => (Array.isArray(each) ? each : [each, each]))
    .map(([value, text]) => h("option", { value, selected: value === current }, text));
  return labelled(label, h("select", { name, "aria-label": label, ...more }, options));
}

export const valuesOf = (form) => Object.fromEntries(new FormData(form));

export function toast(text) {
  const element = h(".toast", text);
  const toasts = document.getElementById("toasts");
  toasts.append(element);
  toasts.hidePopover();
  toasts.showPopover(); // above the open dialogs
  setTimeout(() => element.remove(), 4000);
}

export function modal(title, ...body) {
  const element = h("dialog", { "aria-label": title }, h("h2", title), body);
  element.onclose = () => {
    element.remove();
    if (document.activeElement === document.body) document.getElementById("main").focus({ preventScroll: true }); // its opener is gone
  };
  document.body.append(element);
  element.showModal();
  return element;
}

/** A form that shows the error of `submit` and keeps the input. `fields` may depend on the values. */
export function form(fields, buttons, submit, extra = null) {
  const current = (values) => (fields instanceof Function ? fields(values) : fields);
  const [body, problem] = [h(".fields.optional", current({})), h(".notice.bad", { role: "alert" })];
  const onchange = () => fields instanceof Function && patch(body, current(valuesOf(element)));
  const onsubmit = async (event) => {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    problem.textContent = "";
    await submit(valuesOf(element)).catch((error) => (problem.textContent = sentence(error.message)));
    element.ariaBusy = null;
  };
  const element = h("form", { onsubmit, onchange }, body, extra, problem, h("footer", buttons));
  return element;
}

/** Opens a form. `submit` may return the text of a toast, or false to keep the dialog open. */
export function dialog(title, verb, fields, submit, style = "primary", extra = null) {
  const buttons = [button("Cancel", () => element.close()), h(`button.${style}`, verb)];
  const element = modal(title, form(fields, buttons, async (values) => {
    const text = await submit(values);
    if (text === false) return;
    element.close();
    if (typeof text === "string") toast(text);
    reload();
  }, extra));
  return element;
}
