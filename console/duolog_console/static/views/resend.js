// Sends the records of all pages of a list again: first the plans of all steps, then the steps.

import { Consent } from "../changes.js";
import { h } from "../dom.js";
import { counted } from "../format.js";
import { checkbox, dialog, input } from "../forms.js";
import { api } from "../page.js";

const describe = (sum) => [...(sum.skipped ? [`Skipped ${counted(sum.skipped, "record")} already sent.`] : []), ...sum.notes];

export function resend(query, seen) {
  const { name, from, time, search, where, format, keyFormat } = query;
  const [status, consent] = [h("p.muted", { role: "status" }), new Consent(seen)];
  let rest = null; // the ranges that the user has seen counted, and that are still to be sent

  /** Takes steps until one returns null, and sums them up. */
  async function walk(unread, choices, verb, take) {
    const sum = { unread, count: 0, skipped: 0, notes: new Set() };
    while (sum.unread.length && element.open) {
      const step = await take({ name, from, time, search, where, format, keyFormat, ...choices, unread: sum.unread, sent: sum.count });
      if (!step) break;
      Object.assign(sum, { unread: step.unread, count: sum.count + step.count, skipped: sum.skipped + step.skipped });
      step.notes.forEach((each) => sum.notes.add(each));
      status.textContent = `${verb} ${counted(sum.count, "record")} so far.`;
    }
    return sum;
  }

  async function count(choices) {
    const ranges = await api("topic/ranges", query);
    if (ranges.missing.length) throw new Error(ranges.notes[0]);
    const whole = { fingerprint: consent.fingerprint, losses: {}, word: "", details: {} };
    const sum = await walk(ranges.unread, choices, "Counted", async (values) => {
      const { fingerprint, losses, word, details } = await api("plan/topic/resend", { ...values, fingerprint: whole.fingerprint });
      Object.assign(whole, { fingerprint, losses: { ...whole.losses, ...losses }, word: word || whole.word });
      return details;
    });
    if (!sum.count || !element.open) return ["Sent 0 records.", ...describe(sum)].join(" ");

    rest = ranges.unread;
    status.textContent = "";
    const text = `This sends up to ${counted(sum.count, "record")} to ${choices.to || "their original topics"}.`;
    consent.clear();
    consent.show({ ...whole, effects: [text, ...describe(sum)] });
    return false;
  }

  async function submit(choices) {
    if (!rest) return count(choices);
    const sum = await walk(rest, choices, "Sent", (values) => consent.send("topic/resend", values)).catch((error) => {
      // Without receipts, starting over would repeat records, so a failure needs a new count.
      if (choices.again) rest = null;
      throw error;
    });
    rest = sum.unread;
    if (rest.length && element.open) return false; // a step has a new warning
    return [`Sent ${counted(sum.count, "record")}${rest.length ? ", and stopped" : ""}.`, ...describe(sum)].join(" ");
  }

  const element = dialog("Resend records", "Send all", [
    h("p", "This sends the records of all pages of this list, with their keys, values and headers. ",
      "It leaves out aborted and unstable records, and those that it has sent to the same topic before. Cancel stops it after the current step."),
    input("To topic", "to"),
    checkbox("Return dead letters to the topics that they came from instead", "toOrigin"),
    checkbox("Also send the records that were sent before", "again"),
    status,
  ], submit, "primary", consent.element);
  element.querySelector(".fields").addEventListener("input", () => ((rest = null), consent.clear()));
}
