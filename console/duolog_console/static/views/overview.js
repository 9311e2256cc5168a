// Health, the picture of the servers, the timeline and the plots.

import { chart } from "../charts.js";
import { h } from "../dom.js";
import { bytes, capitalized, clock, counted, number, prose, sentence } from "../format.js";
import { toast } from "../forms.js";
import { api, reload, url } from "../page.js";
import { badge, button, card, empty, facts, icon, link, stats } from "../widgets.js";

const ROLES = { leader: "leader", synced: "in sync", behind: "out of sync", offline: "offline", absent: "no replica" };

export const overview = () => ({
  title: "Overview",
  interval: 300,
  load: () => api("overview"),
  actions: (data) => data.clusterId && h("span.muted", "Cluster ", h("code", data.clusterId)),
  render: (data) => [
    // Buttons must not move during a failover, so only one line stands above them.
    health(data, data.controls.length > 0),
    stats({
      "Brokers up": `${data.brokers.filter((each) => each.isUp).length} of ${data.brokers.length}`,
      Topics: number(data.topicCount),
      Partitions: [number(data.partitionCount), data.internalCount > 0 && h("small", ` + ${number(data.internalCount)} internal`)],
      Groups: number(data.groupCount),
      "Size of all replicas": bytes(data.size),
    }),
    h(".split", h(".view", picture(data), banners(data)),
      card("Timeline", null, timeline(data.events, "Failovers and new topics appear here."))),
    h(".halves", chart("Traffic", "records/s", data.traffic),
      chart("Consumer lag", data.isLagPartial ? "records or more" : "records", data.lag, "amber")),
  ],
});

const banners = ({ controls, findings, warnings, unknown }) => [
  controls.length > 0 && findings.length > 0 && h(".health.notice.bad", h("ul", findings.map(cause))),
  warnings.length > 0 && h(".health.notice.warn", icon("bad"), h("b", counted(warnings.length, "warning")),
    h("ul", warnings.map((each) => h("li", sentence(each))))),
  unknown.length > 0 && h(".health.notice", icon("overview"), h("b", "Unknown"),
    h("ul", unknown.map((each) => h("li", sentence(each))))),
];

function commandLine(line) {
  const copy = () => navigator.clipboard.writeText(line).then(() => toast("Copied"), (error) => toast(error.message));
  return h(".command", h("code", line), navigator.clipboard && button("Copy", copy, "small"));
}

function cause({ cause: text, effect, remedy, command, explains, partitions }) {
  const rows = [
    ["Cause", h("b", prose(sentence(text)))],
    effect && ["Effect", [effect, partitions.map((line) => h("div.muted", line))]],
    remedy && ["Remedy", prose(remedy)],
    command?.preview && ["Preview", commandLine(command.preview)],
    command && ["Command", commandLine(command.line)],
    command?.risk && ["Risk", `${capitalized(command.risk)}.`],
  ];
  return h("li.cause", { title: explains.join("\n") }, facts(rows.filter(Boolean)));
}

function health({ findings, outage, isPartlyChecked, warnedGroupCount }, isBrief) {
  const warned = `${counted(warnedGroupCount, "group")} ${warnedGroupCount === 1 ? "has" : "have"} a warning`;
  let [tone, title] = ["good", "The cluster is healthy"];
  if (findings.length) [tone, title] = ["bad", sentence(outage) || `The cluster has ${counted(findings.length, "problem")}`];
  else if (warnedGroupCount) [tone, title] = ["warn", `The servers work, but ${warned}`];
  else if (isPartlyChecked) [tone, title] = ["", "The cluster is only partly checked"];

  let lines = h("li", isPartlyChecked ? "Your permissions may hide problems." : "Every partition has a leader, and all replicas are in sync.");
  if (findings.length) lines = isBrief ? h("li", findings.map((each) => sentence(each.cause)).join(". ")) : findings.map(cause);
  return h(`.health.notice.${tone}.${isBrief ? "brief" : ""}`, { role: "status" }, icon(tone === "good" ? "good" : "bad"), h("b", title),
    h("ul", lines,
      warnedGroupCount > 0 && h("li", link(findings.length ? warned : "Show the groups", "/groups"))));
}

export function roleOf(id, partition) {
  if (!partition.replicas.includes(id)) return "absent";
  if (!partition.isReadable) return "behind";
  if (partition.leader_id === id) return "leader";
  return partition.inSync.includes(id) ? "synced" : "behind";
}

export const legend = (...more) =>
  h(".legend", ["leader", "synced", "behind", ...more].map((role) => h("span", h(`i.cell.${role}`), ROLES[role])));

/** A server that accepts faults always has three buttons. A disabled one would lose the focus. */
function faultButtons({ name, verbs, isPaused }) {
  const control = (verb) => {
    const isPossible = verbs.includes(verb);
    const onclick = () => isPossible && api(`server/${verb}`, { name }).then(reload, (error) => toast(sentence(error.message)));
    return h(`button.small.${verb === "kill" ? "danger" : ""}`, { type: "button", "aria-disabled": String(!isPossible), onclick }, capitalized(verb));
  };
  return h(".faults", ["kill", isPaused ? "resume" : "pause", "restart"].map(control));
}

function serverCard({ label, title, isUp, role, control }, ...body) {
  const fault = (control?.isRestarting && "restarting") || (control?.isPaused && "paused");
  const tone = isUp ? "good" : "bad";
  return h(`.node.${isUp ? "" : "down"}`, { role: "group", "aria-label": label },
    h("header", h(`i.dot.${fault ? "warn" : tone}`), title, fault ? badge(fault, "warn") : role),
    body, control && faultButtons(control));
}

function cell(broker, partition) {
  // The metadata can still list a dead broker as in sync.
  const listed = roleOf(broker.id, partition);
  const role = broker.isUp || listed === "absent" ? listed : "behind";
  const isOffline = !partition.isReadable && role !== "absent";
  const href = url("/topic", { name: partition.name.replace(/-\d+$/, ""), tab: "partitions" });
  // The keyboard reaches the same page through Topics, without a stop at every square.
  return h(`a.cell.${isOffline ? "offline" : role}`, { href, tabindex: -1, title: `${partition.name}: ${isOffline ? "no leader" : ROLES[role]}` });
}

function picture({ brokers, zkservers, partitions, partitionCount, controls }) {
  const broker = (each) => serverCard(
    {
      label: `Broker ${each.id}`,
      title: link(`Broker ${each.id}`, "/broker", { id: each.id }),
      isUp: each.isUp,
      role: each.isUp ? each.isController && badge("controller", "info") : badge(each.condition, "bad"),
      control: controls.find(({ brokerId }) => brokerId === each.id),
    },
    h("small", each.isUp ? [each.address, each.size != null && ` · ${bytes(each.size)}`] : each.condition === "not serving" ? "running, but not registered" : "not connected"),
    h(".cells", partitions.map((partition) => cell(each, partition))),
    h("small", `leads ${number(each.leaders)} · ${number(each.inSync)} of ${number(each.replicas)} in sync`));
  const zkserver = (each) => serverCard(
    {
      label: each.name,
      title: h("b", each.name),
      isUp: each.serves,
      role: badge(each.role, each.serves ? { leader: "info" }[each.role] : "bad"),
      control: controls.find(({ address }) => address === each.address),
    },
    h("small", each.address, each.serves && each.epoch > 0 && ` · epoch ${each.epoch}`),
    h("small", each.serves ? `zxid ${each.zxid} · ${counted(each.clients, "client")}` : "no state"));
  const part = partitions.length < partitionCount ? `${partitions.length} partitions, troubled ones first` : "partitions";
  return card("Servers", legend("offline"), h(".body",
    h("h3", "Brokers", partitions.length > 0 && h("small", `squares are ${part}; counts include internal topics`)),
    h(".nodes", brokers.length ? brokers.map(broker) : h("p.muted", "No broker has answered yet.")),
    zkservers.length > 0 && [h("h3", "Coordination"), h(".nodes", zkservers.map(zkserver))]));
}

export function timeline(events, hint) {
  if (!events.length) return empty("No changes yet", hint, "overview");
  return h("ol.timeline", { tabindex: 0 },
    events.map((each) => h("li", h(`i.dot.${each.tone}`), h("span", each.text), h("time", clock(each.time)))));
}
