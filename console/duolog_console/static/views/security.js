// Users and ACLs.

import { h } from "../dom.js";
import { confirm, dialog, input, select } from "../forms.js";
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
    data.acls ? data.isEnabled && action("Create ACL", createAcl, "primary") : action("Create user", () => setPassword(), "primary"),
  render: (data) => [tabs(["Users", "ACLs"], tab), data.acls ? acls(data) : users(data)],
});

function users(rows) {
  const remove = (name) => confirm("Delete user", "Delete",
    ["This deletes the credentials of ", h("b", name), ". The user's ACLs stay."], () => api("user/delete", { name }));
  const columns = [
    column("User", "name", (name) => h("b", name)),
    column("Mechanisms", "mechanisms", (names) => names.map((each) => badge(each))),
    actions(({ name }) => [action("Set password", () => setPassword(name), "small"), action("Delete", () => remove(name), "small.danger")]),
  ];
  const note = "Users from the brokers' sasl_users_file, such as the first administrator, are not listed.";
  return card(null, filterBox("Filter users"), table(columns, rows, empty("No stored users", note, "groups")),
    rows.length > 0 && h("footer", h("span.muted", note)));
}

function acls(data) {
  if (!data.isEnabled) {
    return card(null, null, empty("ACLs are off", "The brokers have no authorizer, so every client may do everything.", "security"));
  }
  const remove = (acl) => confirm("Delete ACL", "Delete",
    `${acl.permission} ${acl.principal} to ${words(acl.operation)} the ${words(acl.resource_type)} ${acl.resource_name}`,
    () => api("acl/delete", acl));
  const columns = [
    column("Principal", "principal", (name) => h("b", name)),
    column("Permission", "permission", (value) => badge(words(value), value === "ALLOW" ? "good" : "bad")),
    column("Operation", "operation", words), column("Resource", "resource_type", words),
    column("Name", "resource_name", (name) => h("code", name)), column("Pattern", "pattern_type", words),
    column("Host", "host"), actions((acl) => action("Delete", () => remove(acl), "small.danger")),
  ];
  return card(null, filterBox("Filter ACLs"), table(columns, data.acls, empty("No ACLs", "An ACL grants a user access.", "security")));
}

function setPassword(name) {
  dialog(name ? "Set password" : "Create user", "Save", [
    input("User", "name", { value: name, readonly: Boolean(name), required: true }),
    input("Password", "password", { type: "password", autocomplete: "new-password", required: true }),
  ], (values) => api(name ? "user/set" : "user/create", values));
}

function createAcl() {
  const fields = ({ resource_type: type }) => [
    h(".row", input("Principal", "principal", { value: "User:", required: true }), input("Host", "host", { value: "*" })),
    h(".row", select("Permission", "permission", ["ALLOW", "DENY"]), select("Operation", "operation", OPERATIONS)),
    h(".row", select("Resource", "resource_type", ["TOPIC", "GROUP", "TRANSACTIONAL_ID", "CLUSTER"]),
      select("Pattern", "pattern_type", ["LITERAL", "PREFIXED"])),
    type !== "CLUSTER" && input("Name", "resource_name", { required: true, placeholder: "* means all" }),
  ];
  dialog("Create ACL", "Create", fields, (values) => api("acl/create", { resource_name: "kafka-cluster", ...values }));
}
