// Sends the records of all pages of a list again, step by step.

import { h } from "../dom.js";
import { counted } from "../format.js";
import { checkbox, dialog, input } from "../forms.js";
import { api } from "../page.js";

export function resend(query) {
  const status = h("p.muted", { role: "status" });
  let unread = null; // after an error, the next attempt continues here
  let count = 0;
  const accepted = []; // the warnings that the user has seen
  const element = dialog("Resend records", "Send all", [
    h("p", "This sends the records of all pages of this list, with their keys, values and headers. ",
      "It leaves out aborted and unstable records. Cancel stops it after the current step."),
    input("To topic", "to"),
    checkbox("Return dead letters to the topics that they came from instead", "toOrigin"),
    status,
  ], async ({ to, toOrigin, confirm }) => {
    if (!unread) {
      const ranges = await api("topic/ranges", query);
      if (ranges.missing.length) throw new Error(ranges.notes[0]);
      unread = ranges.unread;
    }
    const notes = new Set();
    while (unread.length && element.open) {
      const step = await api("topic/resend", { ...query, unread, to, toOrigin, accepted, confirm, sent: count });
      if (step.isHeld) {
        accepted.push(...step.warnings.map((each) => [each.kind, each.topic]));
        const texts = step.warnings.map((each) => `Warning: ${each.evidence} ${each.remedy}`);
        throw new Error([...texts, "To continue despite that, press Send all again."].join(" "));
      }
      [unread, count] = [step.unread, count + step.count];
      step.notes.forEach((each) => notes.add(each));
      status.textContent = `Sent ${counted(count, "record")} so far. A step that fails may be stored in part.`;
    }
    return [`Sent ${counted(count, "record")}${unread.length ? ", and stopped" : ""}.`, ...notes].join(" ");
  });
}
