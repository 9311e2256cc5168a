// Users and ACLs.

import { change, remove } from "../changes.js";
import { h } from "../dom.js";
import { input, select } from "../forms.js";
import { api } from "../page.js";
import { action, actions, badge, card, column, empty, filterBox, table, tabs } from "../widgets.js";

const OPERATIONS = [
  "READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS",
  "CLUSTER_ACTION", "IDEMPOTENT_WRITE", "ALL",
];
const words = (name) => name.toLowerCase().replace("_", " ");

export const security = ({ tab = "users" }) => ({
  title: "Security",
  interval: 3000,
  load: () => api(tab === "acls" ? "acls" : "users"),
  actions: (data) =>
    data.acls ? data.isEnabled && action("Create ACL", createAcl, "primary") : action("Create user", createUser, "primary"),
  render: (data) => [tabs(["Users", "ACLs"], tab), data.acls ? acls(data) : users(data)],
});

function users(rows) {
  const columns = [
    column("User", "name", (name) => h("b", name)),
    column("Mechanisms", "mechanisms", (names) => names.map((each) => badge(each))),
    actions(({ name }) => [
      action("Set password", () => change(`Password of ${name}`, "Save", "user/set", { target: { name }, fields: password() }), "small"),
      action("Delete", () => remove("Delete user", "Delete", "user/delete", { name }), "small.danger"),
    ]),
  ];
  const note = "Users from the brokers' sasl_users_file, such as the first administrator, are not listed.";
  return card(null, filterBox("Filter users"), table(columns, rows, empty("No stored users", note, "groups")),
    rows.length > 0 && h("footer", h("span.muted", note)));
}

function acls(data) {
  if (!data.isEnabled) {
    return card(null, null, empty("ACLs are off", "The brokers have no authorizer, so every client may do everything.", "security"));
  }
  const columns = [
    column("Principal", "principal", (name) => h("b", name)),
    column("Permission", "permission", (value) => badge(words(value), value === "ALLOW" ? "good" : "bad")),
    column("Operation", "operation", words), column("Resource", "resource_type", words),
    column("Name", "resource_name", (name) => h("code", name)), column("Pattern", "pattern_type", words),
    column("Host", "host"), actions((acl) => action("Delete", () => remove("Delete ACL", "Delete", "acl/delete", acl), "small.danger")),
  ];
  return card(null, filterBox("Filter ACLs"), table(columns, data.acls, empty("No ACLs", "An ACL grants a user access.", "security")));
}

const password = () => input("Password", "password", { type: "password", autocomplete: "new-password", required: true });
const createUser = () => change("Create user", "Save", "user/create", { seen: "", fields: [input("User", "name", { required: true }), password()] });

function createAcl() {
  const fields = ({ resource_type: type }) => [
    h(".row", input("Principal", "principal", { value: "User:", required: true }), input("Host", "host", { value: "*" })),
    h(".row", select("Permission", "permission", ["ALLOW", "DENY"]), select("Operation", "operation", OPERATIONS)),
    h(".row", select("Resource", "resource_type", ["TOPIC", "GROUP", "TRANSACTIONAL_ID", "CLUSTER"]),
      select("Pattern", "pattern_type", ["LITERAL", "PREFIXED"])),
    type !== "CLUSTER" && input("Name", "resource_name", { required: true, placeholder: "* means all" }),
  ];
  change("Create ACL", "Create", "acl/create", { target: { resource_name: "kafka-cluster" }, seen: "", fields });
}
