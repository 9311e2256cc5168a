// The dialog of every change. It shows the server's plan, and sends that plan's fingerprint back.

import { h } from "./dom.js";
import { sentence } from "./format.js";
import { checkbox, dialog, input, modal } from "./forms.js";
import { api } from "./page.js";
import { button } from "./widgets.js";

let isOpening = false;

const textsOf = ({ effects, losses }) => Object.values({ ...effects, ...losses });

/** Shows plans, and remembers what the user has seen of them. */
export class Consent {
  element = h(".fields.optional.plan", { tabindex: -1, role: "status" });

  constructor(fingerprint, details = () => null) {
    Object.assign(this, { fingerprint, details, plan: null });
  }

  /** A plan that replaces another needs a tick, so that a second Enter or click can't accept it unseen. */
  show(plan) {
    const isReplacement = this.plan !== null;
    Object.assign(this, { plan, fingerprint: plan.fingerprint });
    this.element.replaceChildren(...h("div",
      isReplacement && h(".notice.warn", "Nothing was done, because this has changed since it was shown."),
      Object.values(plan.effects).map((text) => h("p", text)),
      this.details(plan.details),
      Object.values(plan.losses).map((text) => h(".notice.bad", text)),
      plan.word && input(`Type ${plan.word} to confirm`, "confirm", { required: true }),
      isReplacement && checkbox("I have seen what has changed", null, { required: true })).childNodes);
    (this.element.querySelector("input") ?? this.element).focus();
  }

  clear() {
    this.plan = null;
    this.element.replaceChildren();
  }

  /** Returns the result of a change, or null if the user must first see its plan. */
  async send(route, values) {
    const post = () => api(route, { ...values, ...this.plan?.details.exact, fingerprint: this.fingerprint });
    try {
      return await post();
    } catch (error) {
      if (!error.plan) throw error;
      if (textsOf(error.plan).length) return this.show(error.plan), null;
      this.fingerprint = error.plan.fingerprint; // the plan does only what the user has typed
      return post();
    }
  }
}

/**
 * Opens the dialog of a route. `target` and the values of `fields`, as `prepare` converts them, are its arguments.
 *
 * `seen` is the fingerprint of what the page shows, or "" if the change creates something. The dialog asks for
 * its plan before it opens if there is no such fingerprint, nothing to enter, or `isPlannedAtOnce`. With `hasPreview`,
 * its button says Preview until a plan is shown. `details` draws a plan's details, and `then` gets the result.
 */
export async function change(title, verb, route, options) {
  const { target = {}, fields, seen, style, details, prepare = (values) => values, onConflict, then } = options;
  const consent = new Consent(seen, details);
  let problem = null;
  if (seen === undefined || !fields || options.isPlannedAtOnce) {
    if (isOpening) return null;
    isOpening = true;
    await api(`plan/${route}`, { ...target, fingerprint: seen }).then((plan) => consent.show(plan), (error) => (problem = sentence(error.message)));
    isOpening = false;
  }
  if (problem && !options.isPlannedAtOnce) {
    const element = modal(title, h(".notice.bad", problem), h("footer", button("Close", () => element.close())));
    return null;
  }

  const element = dialog(title, verb, fields, async (values) => {
    const result = await consent.send(route, { ...target, ...prepare(values) }).catch(async (error) => {
      if (error.status === 409) await onConflict?.(consent);
      throw error;
    });
    label();
    return result ? then?.(result, values) : false;
  }, style, consent.element);
  const label = () => (element.querySelector("footer > :last-child").textContent = options.hasPreview && !consent.plan ? "Preview" : verb);
  label();
  element.querySelector(".fields").addEventListener("input", () => (consent.clear(), label())); // other values have another plan
  element.querySelector("[role=alert]").textContent = problem; // other values may avoid it
  element.querySelector("input, textarea, select, button").focus();
  return element;
}

/** Opens the dialog of a change that needs no input. */
export const remove = (title, verb, route, target, then, seen = undefined) =>
  change(title, verb, route, { target, seen, then, style: "destroy" });
