// Subjects and their versions, through the REST API of the registry.

import { h } from "../dom.js";
import { counted, indented, json, proto } from "../format.js";
import { checkbox, confirm, dialog, input, select, textarea } from "../forms.js";
import { api, go, request, url } from "../page.js";
import { action, badge, card, column, empty, facts, filterBox, link, numeric, stats, table } from "../widgets.js";

const TYPES = { AVRO: "Avro", JSON: "JSON Schema", PROTOBUF: "Protobuf" };
const LEVELS = ["NONE", ...["BACKWARD", "FORWARD", "FULL"].flatMap((each) => [each, `${each}_TRANSITIVE`])];
const CONTEXT = 8; // unchanged lines that are shown around a difference

const registry = (path, method = "GET", body = undefined) => request(method, `registry/${path}`, body);
const versionsOf = (subject) => `subjects/${encodeURIComponent(subject)}/versions`;
const liveVersions = (subject) => registry(versionsOf(subject)).catch((error) => (error.status === 404 ? [] : Promise.reject(error)));
const versionLink = (text, { subject, version }) => link(text, "/schema", { subject, version });

export const schemas = ({ id }) => ({
  title: "Schemas",
  interval: 3000,
  load: () => Promise.all([registry(id ? "schemas?deleted=true" : "schemas?latestOnly=true"), registry("config"), registry("mode")]),
  actions: ([, config]) => [
    action("Set compatibility", () => setLevel("config", config)),
    action("Register schema", () => register({}), "primary"),
  ],
  render([all, config, { mode }]) {
    const rows = all.filter((each) => !id || each.id === Number(id) || each.guid === id);
    const columns = [
      column("Subject", "subject", (name, row) => [versionLink(name, row), row.deleted && badge("deleted", "warn")]),
      column("Type", "schemaType", (type = "AVRO") => badge(TYPES[type], "info")),
      numeric("Version", "version"), numeric("Id", "id", String),
    ];
    return [
      stats({ [id ? `Versions with id ${id}` : "Subjects"]: rows.length, Compatibility: config.compatibilityLevel, Mode: mode }),
      card(null, filterBox("Filter subjects"),
        table(columns, rows, empty("No schemas", "Register one here, or start “duolog registry” for your serializers.", "schemas"))),
    ];
  },
});

export function schema({ subject = "", version = "latest", compare = "" }) {
  const [path, configPath] = [versionsOf(subject), `config/${encodeURIComponent(subject)}`];
  let changes = null;
  const remove = (entry) => confirm("Delete version", "Delete",
    [`This soft deletes version ${entry.version} of `, h("b", subject), ". Its records stay readable."], async () => {
      await registry(`${path}/${entry.version}`, "DELETE");
      go("/schemas");
    });
  const load = async () => {
    const found = await Promise.all([
      registry(parseInt(version) ? `${path}/${parseInt(version)}?deleted=true` : `${path}/latest`),
      liveVersions(subject), registry(`${configPath}?defaultToGlobal=true`),
    ]);
    const pair = { subject, old: compare, new: found[0].version };
    if (compare && changes?.new !== pair.new) changes = { ...pair, lines: await api("schema/differences", pair) };
    return found;
  };
  return {
    title: subject,
    parent: "Schemas",
    interval: 3000,
    load,
    actions: ([entry, versions, config]) => [
      action("Delete subject", () => removeSubject(subject, versions), "danger"),
      versions.includes(entry.version) && action("Delete version", () => remove(entry), "danger"),
      action("Set compatibility", () => setLevel(configPath, config)),
      action("New version", () => register(entry), "primary"),
    ],
    render([entry, versions, config]) {
      const tab = (each) =>
        h("a", { href: url("/schema", { subject, version: each }), "aria-current": each === entry.version && "page" }, `Version ${each}`);
      const reference = (each) => [each.name, versionLink(`${each.subject}, version ${each.version}`, each)];
      const others = versions.filter((each) => each !== entry.version).map((each) => [String(each), `Version ${each}`]);
      const onchange = (event) => go(url("/schema", { subject, version: entry.version, compare: event.target.value }));
      const chooser = others.length > 0 && select("Compare with", "compare", [["", "No version"], ...others.toReversed()], compare, { onchange });
      return [
        stats({ Type: TYPES[entry.schemaType ?? "AVRO"], Id: entry.id, Versions: versions.length, Compatibility: config.compatibilityLevel }),
        h(".notice.warn", !versions.includes(entry.version) && `Version ${entry.version} is soft deleted. Its records stay readable.`),
        h("nav.tabs", { "aria-label": "Versions" }, versions.toReversed().map(tab)),
        entry.references && card("References", null, h(".body", facts(entry.references.map(reference)))),
        changes ? differences(changes, chooser)
          : card("Definition", chooser, h("pre", entry.schemaType === "PROTOBUF" ? proto(entry.schema) : json(entry.schema, true))),
      ];
    },
  };
}

function differences(changes, chooser) {
  const count = (sign) => changes.lines.filter(([each]) => each === sign).length;
  const isNear = (at) => changes.lines.slice(Math.max(at - CONTEXT, 0), at + CONTEXT + 1).some(([sign]) => sign !== " ");
  const line = ([sign, text], at) => {
    if (isNear(at)) return h({ "+": "ins.good", "-": "del.bad" }[sign] ?? "div", `${sign} ${text}`);
    return (at === 0 || isNear(at - 1)) && h(".muted", "  …");
  };
  return card(`From version ${changes.old} to ${changes.new}`,
    [h("span.muted", `${counted(count("+"), "line")} added, ${count("-")} removed`), chooser],
    h("pre.differences", changes.lines.map(line)));
}

function removeSubject(subject, versions) {
  const path = `subjects/${encodeURIComponent(subject)}`;
  const fields = ({ permanent }) => [
    h("p", "This deletes ", h("b", subject), ` with ${counted(versions.length, "version")}. `,
      !permanent && "Its records stay readable."),
    checkbox("Delete permanently", "permanent"),
    permanent && [
      h(".notice.bad", "Records with these schemas can no longer be decoded, unless another subject has the same schemas."),
      input(`Type ${subject} to confirm`, "confirm", { required: true }),
    ],
  ];
  dialog("Delete subject", "Delete", fields, async ({ permanent, confirm: typed }) => {
    if (permanent && typed !== subject) throw new Error(`To confirm, type the name ${subject}.`);
    if ((await liveVersions(subject)).some((each) => !versions.includes(each))) {
      throw new Error(`${subject} has changed since it was shown, so nothing was done: look at it again.`);
    }
    // A permanent deletion needs a soft one first, which an earlier attempt may have made.
    await registry(path, "DELETE").catch((error) => permanent && error.status === 404 || Promise.reject(error));
    if (permanent) await registry(`${path}?permanent=true`, "DELETE");
    go("/schemas");
  }, "destroy");
}

function setLevel(path, config) {
  dialog("Set compatibility", "Save", select("Level", "compatibility", LEVELS, config.compatibilityLevel),
    (values) => registry(path, "PUT", values));
}

function register({ subject, schemaType, schema: text = "", references }) {
  const source = schemaType === "PROTOBUF" ? text : indented(text);
  dialog("Register schema", "Register", [
    h(".row", input("Subject", "subject", { value: subject, required: true, placeholder: "orders-value" }),
      select("Type", "schemaType", Object.entries(TYPES), schemaType)),
    textarea("Schema", "schema", source, { rows: 16, required: true }),
  ], async (values) => {
    values.subject = values.subject.trim();
    const { id, version } = await registry(versionsOf(values.subject), "POST", { ...values, references });
    go(url("/schema", { subject: values.subject, version }));
    return `The schema has the id ${id}`;
  });
}
