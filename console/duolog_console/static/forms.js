// Fields, dialogs and confirmations.

import { h, patch } from "./dom.js";
import { sentence } from "./format.js";
import { reload } from "./page.js";
import { button } from "./widgets.js";

const labelled = (label, control) => h("label.field", h("span", label), control);

export const input = (label, name, more = {}) =>
  labelled(label, h("input", { name, autocomplete: "off", spellcheck: "false", ...more }));

export const textarea = (label, name, text = "", more = {}) =>
  labelled(label, h("textarea", { name, rows: 3, spellcheck: "false", "aria-label": label, ...more }, text));

export const checkbox = (label, name) => h("label.toggle", h("input", { type: "checkbox", name }), label);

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
  element.onclose = () => element.remove();
  document.body.append(element);
  element.showModal();
  return element;
}

/**
 * A form that shows the error of `submit` and keeps the input. `fields` may depend on the values.
 * If the server finds a loss, the form shows it, and adds the field "confirm" for the user's consent.
 */
export function form(fields, buttons, submit) {
  const current = (values) => (fields instanceof Function ? fields(values) : fields);
  const [body, consent, problem] = [h(".fields", current({})), h(".fields.optional"), h(".notice.bad", { role: "alert" })];
  const onchange = () => fields instanceof Function && patch(body, current(valuesOf(element)));
  const onerror = ({ message, confirm: word }) => {
    if (!word) return (problem.textContent = sentence(message));
    if (consent.firstChild) problem.textContent = `To confirm, type ${word}.`;
    patch(consent, [h(".notice.bad", { role: "alert" }, message), input(`Type ${word} to confirm`, "confirm", { required: true })]);
    consent.querySelector("input").focus();
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    problem.textContent = "";
    await submit(valuesOf(element)).catch(onerror);
    element.ariaBusy = null;
  };
  const element = h("form", { onsubmit, onchange }, body, consent, problem, h("footer", buttons));
  body.addEventListener("input", () => consent.replaceChildren()); // other values have other losses
  return element;
}

/** Opens a form. `submit` may return the text of a toast. */
export function dialog(title, verb, fields, submit, style = "primary") {
  const buttons = [button("Cancel", () => element.close()), h(`button.${style}`, verb)];
  const element = modal(title, form(fields, buttons, async (values) => {
    const text = await submit(values);
    element.close();
    if (typeof text === "string") toast(text);
    reload();
  }));
  return element;
}

export const confirm = (title, verb, text, submit) => dialog(title, verb, h("p", text), submit, "destroy");
