// Sends the records of all pages of a list again: first a count, then the records, step by step.

import { h } from "../dom.js";
import { counted } from "../format.js";
import { checkbox, dialog, input } from "../forms.js";
import { api } from "../page.js";

export function resend(query) {
  const status = h("p.muted", { role: "status" });
  let shown = null; // the choices, ranges and warnings of the count that the user has seen

  /** Takes the steps of a route, and sums them up. After an error, receipts let it start over. */
  async function walk(route, choices, ranges, verb) {
    const sum = { unread: ranges, count: 0, skipped: 0, notes: new Set(), warnings: new Map(), isHeld: false };
    while (sum.unread.length && element.open && !sum.isHeld) {
      const step = await api(route, { ...query, ...choices, unread: sum.unread, sent: sum.count });
      Object.assign(sum, { unread: step.unread, isHeld: step.isHeld });
      sum.count += step.count;
      sum.skipped += step.skipped;
      step.notes.forEach((each) => sum.notes.add(each));
      step.warnings.forEach((each) => sum.warnings.set(`${each.kind} ${each.topic}`, each));
      status.textContent = `${verb} ${counted(sum.count, "record")} so far.`;
    }
    return sum;
  }

  const element = dialog("Resend records", "Send all", [
    h("p", "This sends the records of all pages of this list, with their keys, values and headers. ",
      "It leaves out aborted and unstable records, and those that it has sent to the same topic before. Cancel stops it after the current step."),
    input("To topic", "to"),
    checkbox("Return dead letters to the topics that they came from instead", "toOrigin"),
    checkbox("Also send the records that were sent before", "again"),
    status,
  ], async ({ to, toOrigin, again, confirm }) => {
    const choices = { to, toOrigin, again };
    const describe = (sum) => [...(sum.skipped ? [`Skipped ${counted(sum.skipped, "record")} already sent.`] : []), ...sum.notes];
    const hold = (text, sum) => {
      const warnings = [...sum.warnings.values()];
      shown.accepted.push(...warnings.map((each) => [each.kind, each.topic]));
      status.textContent = "";
      const texts = warnings.map((each) => `Warning: ${each.evidence} ${each.remedy}`);
      return new Error([text, ...describe(sum), ...texts, "To continue, press Send all again."].join(" "));
    };

    if (shown?.choices !== JSON.stringify(choices)) {
      const ranges = await api("topic/ranges", query);
      if (ranges.missing.length) throw new Error(ranges.notes[0]);
      const sum = await walk("topic/resend/preview", choices, ranges.unread, "Counted");
      if (!sum.count || !element.open) return ["Sent 0 records.", ...describe(sum)].join(" ");
      shown = { choices: JSON.stringify(choices), unread: ranges.unread, accepted: [] };
      throw hold(`This sends up to ${counted(sum.count, "record")} to ${to || "their original topics"}.`, sum);
    }

    // Without receipts, starting over would repeat records, so a failure needs a new count.
    const { unread, accepted } = shown;
    const sum = await walk("topic/resend", { ...choices, accepted, confirm }, unread, "Sent").catch((error) => {
      if (again) shown = null;
      throw error;
    });
    if (sum.isHeld) {
      shown.unread = sum.unread;
      throw hold(`Sent ${counted(sum.count, "record")} so far.`, sum);
    }
    return [`Sent ${counted(sum.count, "record")}${sum.unread.length ? ", and stopped" : ""}.`, ...describe(sum)].join(" ");
  });
}
