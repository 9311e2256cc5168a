// Deletes the topics or groups whose names match a pattern, after a preview.

import { h } from "../dom.js";
import { counted } from "../format.js";
import { dialog, input } from "../forms.js";
import { api } from "../page.js";
import { action, card, column, grid } from "../widgets.js";

export const deleteMatching = (noun) => action("Delete by pattern", () =>
  dialog(`Delete ${noun}s`, "Preview", input("Pattern", "pattern", { required: true, placeholder: "test-*" }), async (values) => {
    const rows = await api(`${noun}/matching`, values);
    if (!rows.length) throw new Error(`No ${noun} matches. * stands for any text; internal names are left out.`);
    const list = card(null, null, grid([column("Name", "name")], rows));
    dialog(`Delete ${counted(rows.length, noun)}`, "Delete", [h("p", "This cannot be undone."), list], async () => {
      await api(`${noun}/delete`, { shown: rows.map(({ name, id }) => [name, id]) });
      return `Deleted ${counted(rows.length, noun)}`;
    }, "destroy");
  }), "danger");
