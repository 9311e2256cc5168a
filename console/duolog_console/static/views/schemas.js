// Subjects and their versions, through the REST API of the registry.

import { h } from "../dom.js";
import { json, jsonTokens, proto } from "../format.js";
import { confirm, dialog, input, select, textarea } from "../forms.js";
import { go, request, url } from "../page.js";
import { action, badge, card, column, empty, facts, filterBox, link, numeric, stats, table } from "../widgets.js";

const TYPES = { AVRO: "Avro", JSON: "JSON Schema", PROTOBUF: "Protobuf" };
const LEVELS = ["NONE", ...["BACKWARD", "FORWARD", "FULL"].flatMap((each) => [each, `${each}_TRANSITIVE`])];

const registry = (path, method = "GET", body = undefined) => request(method, `registry/${path}`, body);
const versionsOf = (subject) => `subjects/${encodeURIComponent(subject)}/versions`;
const versionLink = (text, { subject, version }) => link(text, "/schema", { subject, version });

export const schemas = ({ id }) => ({
  title: "Schemas",
  interval: 3000,
  load: () => Promise.all([registry(`schemas?latestOnly=${!id}`), registry("config"), registry("mode")]),
  actions: ([, config]) => [
    action("Set compatibility", () => setLevel("config", config)),
    action("Register schema", () => register({}), "primary"),
  ],
  render([all, config, { mode }]) {
    const rows = all.filter((each) => !id || each.id === Number(id));
    const columns = [
      column("Subject", "subject", versionLink), column("Type", "schemaType", (type = "AVRO") => badge(TYPES[type], "info")),
      numeric("Version", "version"), numeric("Id", "id", String),
    ];
    return [
      stats({ [id ? `Versions with id ${id}` : "Subjects"]: rows.length, Compatibility: config.compatibilityLevel, Mode: mode }),
      card(null, filterBox("Filter subjects"),
        table(columns, rows, empty("No schemas", "Register one here, or start “duolog registry” for your serializers.", "schemas"))),
    ];
  },
});

export function schema({ subject = "", version = "latest" }) {
  const [path, configPath] = [versionsOf(subject), `config/${encodeURIComponent(subject)}`];
  const remove = (entry) => confirm("Delete version", "Delete",
    [`This soft deletes version ${entry.version} of `, h("b", subject), ". Its records stay readable."], async () => {
      await registry(`${path}/${entry.version}`, "DELETE");
      go("/schemas");
    });
  return {
    title: subject,
    parent: "Schemas",
    interval: 3000,
    load: () => Promise.all([
      registry(`${path}/${parseInt(version) || "latest"}`), registry(path), registry(`${configPath}?defaultToGlobal=true`),
    ]),
    actions: ([entry, , config]) => [
      action("Delete version", () => remove(entry), "danger"),
      action("Set compatibility", () => setLevel(configPath, config)),
      action("New version", () => register(entry), "primary"),
    ],
    render([entry, versions, config]) {
      const tab = (each) =>
        h("a", { href: url("/schema", { subject, version: each }), "aria-current": each === entry.version && "page" }, `Version ${each}`);
      const reference = (each) => [each.name, versionLink(`${each.subject}, version ${each.version}`, each)];
      return [
        stats({ Type: TYPES[entry.schemaType ?? "AVRO"], Id: entry.id, Versions: versions.length, Compatibility: config.compatibilityLevel }),
        h("nav.tabs", { "aria-label": "Versions" }, versions.toReversed().map(tab)),
        entry.references && card("References", null, h(".body", facts(entry.references.map(reference)))),
        card("Definition", null, h("pre", entry.schemaType === "PROTOBUF" ? proto(entry.schema) : json(entry.schema, true))),
      ];
    },
  };
}

function setLevel(path, config) {
  dialog("Set compatibility", "Save", select("Level", "compatibility", LEVELS, config.compatibilityLevel),
    (values) => registry(path, "PUT", values));
}

function register({ subject, schemaType, schema: text = "", references }) {
  const source = schemaType === "PROTOBUF" ? text : jsonTokens(text, true).map(([, part]) => part).join("");
  dialog("Register schema", "Register", [
    h(".row", input("Subject", "subject", { value: subject, required: true, placeholder: "orders-value" }),
      select("Type", "schemaType", Object.entries(TYPES), schemaType)),
    textarea("Schema", "schema", source, { rows: 16, required: true }),
  ], async (values) => {
    const { id, version } = await registry(versionsOf(values.subject), "POST", { ...values, references });
    go(url("/schema", { subject: values.subject, version }));
    return `The schema has the id ${id}`;
  });
}
