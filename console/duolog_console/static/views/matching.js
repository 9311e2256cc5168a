// Deletes the topics or groups whose names match a pattern.

import { change } from "../changes.js";
import { input } from "../forms.js";
import { action } from "../widgets.js";

export const deleteMatching = (noun) => action("Delete by pattern", () => change(`Delete ${noun}s`, "Delete", `${noun}/delete`, {
  fields: input("Pattern", "pattern", { required: true, placeholder: "test-*" }),
  seen: "",
  hasPreview: true,
  style: "destroy",
  then: () => `The ${noun}s were deleted`,
}), "danger", "DELETE");
