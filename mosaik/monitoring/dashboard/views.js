// The parts of the page. Each function takes part of the node's status and returns elements.

import { html, svg } from "./dom.js";
import { age, bytes, capitalized, compact, count, counted, moment, shortId } from "./format.js";

const SEVERITY_ORDER = ["critical", "warning", null];
const LEVEL_TONES = { info: "neutral", warning: "warning", error: "critical" };
const EVENT_TONES = {
  leader_elected: "accent",
  leader_lost: "warning",
  member_connected: "ok",
  member_disconnected: "warning",
  quorum_lost: "critical",
  quorum_restored: "ok",
  snapshot_taken: "teal",
};

export function nodeView(node) {
  const item = (name, value, attributes = {}) => html("span", {}, `${name} `, html("b", attributes, value));
  return [
    item("network", node.network),
    item("node", shortId(node.peer), { class: "id", title: node.peer }),
    item("name", node.name),
    item("version", node.version),
    item("up", age(node.time - node.started_at)),
    ...(node.memory_bytes ? [item("memory", bytes(node.memory_bytes), { title: `of ${bytes(node.memory_limit)}` })] : []),
  ];
}

/** Return the groups that match the filter, those with a problem first. */
export function matchingGroups(groups, filter) {
  const text = filter.trim().toLowerCase();
  return groups
    .filter(({ group, machine, name }) => group.startsWith(text) || `${name} ${machine}`.toLowerCase().includes(text))
    .sort((one, other) => SEVERITY_ORDER.indexOf(one.severity) - SEVERITY_ORDER.indexOf(other.severity));
}

export function groupLinkView({ group, machine, name, role, severity }, selected) {
  return html(
    "li",
    {},
    html(
      "a",
      { href: `#${group}`, "aria-current": group === selected && "true" },
      html("span", { class: "name", title: name ? `${name} (${machine})` : machine }, name || machine),
      html("span", { class: `id dot ${severity ?? "ok"}` }, shortId(group)),
      html("span", { class: "muted" }, severity ?? role),
    ),
  );
}

export function figuresView(group) {
  const voters = group.members.filter((member) => member.role === "voter");
  const connected = voters.filter((member) => member.bonded && !member.is_foreign).length;
  const quorum = Math.floor(voters.length / 2) + 1;
  const votersTone = connected < quorum ? "critical" : connected < voters.length && "warning";
  const leader = group.leader && html("span", { class: "id", title: group.leader }, shortId(group.leader));
  const leases = group.leases === null ? "" : `, ${counted(group.leases, "lease")}`;
  const failed = group.activity.counters.commands_failed;
  const names = Object.keys(group.client_names);
  const some = `; ${names.slice(0, 3).join(", ")}${names.length > 3 ? ", …" : ""}`;
  const clients = names.length > 0 && html("span", { title: names.join(", ") }, some);
  return [
    figure("Leader", leader ?? "None", `this node: ${group.role}`, !leader && "critical"),
    figure("Voters connected", `${connected} of ${voters.length}`, voters.length ? `the quorum is ${quorum}` : "not a member yet", votersTone),
    figure("Term", count(group.term), `${counted(group.activity.counters.leader_changes, "leader")} seen`),
    figure("Commit index", count(group.commit_index), `${count(Math.max(group.commit_index - group.applied, 0))} not yet applied`),
    figure("Pending commands", count(group.pending), failed ? `${count(failed)} failed with an exception` : "through this node", failed > 0 && "warning"),
    figure("Clients", count(group.clients), [counted(group.watchers, "watcher"), leases, clients]),
  ];
}

function figure(name, value, detail, tone = false) {
  return html(
    "div",
    { class: tone },
    html("dt", {}, name),
    html("dd", { class: "value" }, value),
    html("dd", { class: "detail" }, detail),
  );
}

/** `disabledBy` is the code of the problem that keeps this node from storing entries, or null. */
export function membersView(group, disabledBy) {
  if (!group.members.length) {
    return html("tr", {}, html("td", { colspan: 8, class: "muted" }, "This node knows no members yet."));
  }
  return group.members.map((member) => {
    const [state, stateTone] = stateOf(member, group, disabledBy);
    const role = member.is_leader ? "Leader" : capitalized(member.role);
    const machine = member.machine_version && html("span", { class: "muted" }, ` machine v${member.machine_version}`);
    const size = member.log_bytes !== null && html("span", { class: "muted" }, ` ${bytes(member.log_bytes)}`);
    return html(
      "tr",
      {},
      html(
        "th",
        { scope: "row" },
        html("span", { class: "id", title: member.peer }, shortId(member.peer)),
        ` ${member.name}`,
        Boolean(member.zone) && html("span", { class: "muted", title: "Zone" }, ` in ${member.zone}`),
        member.peer === group.peer && html("span", { class: "muted" }, " (this node)"),
      ),
      html("td", {}, html("span", { class: `badge ${member.is_leader ? "accent" : "neutral"}` }, role)),
      html("td", { "data-label": "State" }, html("span", { class: `dot ${stateTone}` }, state)),
      html("td", { "data-label": "Address", title: member.addresses.join(", ") }, member.addresses[0] ?? "–"),
      html("td", { "data-label": "Version" }, member.version ?? "–", machine),
      html("td", { "data-label": "Log" }, member.backend ?? "–", size),
      html("td", { "data-label": "Match index", class: "number" }, count(member.match_index)),
      html("td", { "data-label": "Lag", class: "number" }, count(member.lag)),
    );
  });
}

function stateOf(member, group, disabledBy) {
  if (disabledBy && member.peer === group.peer) return [capitalized(disabledBy.replaceAll("_", " ")), "critical"];
  if (member.is_foreign) return ["Other cluster", "critical"];
  if (!member.bonded) return ["Unreachable", "critical"];
  const problem = group.problems.find((each) => (each.is_local ? group.peer : each.peer) === member.peer);
  if (!problem) return ["Connected", "ok"];
  const names = {
    catching_up: "Lagging",
    state_behind: "Lagging",
    member_lagging: "Lagging",
    member_state_behind: "Lagging",
    member_unreachable: "Unreachable",
    diverged: "Diverged",
  };
  return [names[problem.code] ?? "Unhealthy", problem.severity];
}

export function logView(group) {
  const { log, snapshot, last_index: last, commit_index: committed } = group;
  const pruned = log?.pruned_index ?? 0;
  const end = Math.max(last, snapshot?.index ?? 0, 1);
  const percent = (entries) => `${((100 * Math.max(entries, 0)) / end).toFixed(1)}%`;
  const span = (from, to, tone) => svg("rect", { class: tone, x: percent(from), width: percent(to - from), height: 12 });
  const bar = (name, ...spans) => [html("span", { class: "muted" }, name), svg("svg", {}, spans)];
  const entries = last > pruned ? `${count(pruned + 1)} to ${count(last)} (${counted(last - pruned, "entry", "entries")})` : "empty";
  return [
    // The list below states the same in words.
    html(
      "div",
      { class: "extent", "aria-hidden": "true" },
      bar("Snapshot", snapshot && span(0, snapshot.index, "teal")),
      bar("Log", log && [span(pruned, committed, "accent"), span(Math.max(committed, pruned), last, "amber")]),
      html("div", { class: "axis muted" }, html("span", {}, "index 0"), html("span", {}, count(end))),
    ),
    html(
      "dl",
      { class: "facts" },
      fact("Log", log ? entries : "the store is not open"),
      fact("Snapshot", snapshot ? `up to ${count(snapshot.index)} (${bytes(snapshot.size)})` : "none yet"),
      fact("Uncommitted", counted(Math.max(last - committed, 0), "entry", "entries")),
      fact("Applied index", count(group.applied), group.restoring && " (restoring a snapshot)"),
      log && fact("Store", html("span", { title: log.url }, log.engine), log.size !== null && ` (${bytes(log.size)})`),
      group.transfers.map(({ direction, peer, transferred, size }) =>
        fact(`Snapshot ${direction === "upload" ? "to" : "from"} ${shortId(peer)}`, `${bytes(transferred)} of ${bytes(size)}`),
      ),
    ),
  ];
}

export function commandsView(group, point) {
  return Object.entries(group.activity.commands).map(([name, { succeeded, rejected, failed }]) =>
    fact(name, `${compact(point?.commands?.get(name) ?? null)} per second: ${count(succeeded)} succeeded, ${count(rejected)} rejected, ${count(failed)} failed`),
  );
}

export function tasksView({ waiting, running, failed, held, overdue_seconds: overdue, size, max_size: limit }) {
  const warning = (text) => html("span", { class: "dot warning" }, text);
  return [
    fact("Waiting", held ? warning(`${count(waiting)}, held until released`) : count(waiting), overdue >= 1 && `, overdue by up to ${age(overdue)}`),
    fact("Running", count(running)),
    fact("Failed", failed ? warning(count(failed)) : count(failed)),
    fact("Size", `${bytes(size)} of ${bytes(limit)}`),
  ];
}

export function backupView({ url, is_listed: isListed, recovery_index: index, recovery_time: time, lag, ranges }, now) {
  const none = isListed ? "None yet" : "Not listed yet";
  const from = (range) => (range.first_index ? moment(range.first_time, now) : "The beginning");
  return [
    fact("Location", url),
    fact("Recovery point", index === null ? none : `Index ${count(index)} at ${moment(time, now)}`),
    fact("Lag", age(lag)),
    ...ranges.map((range) => fact("Restorable", `${from(range)} to ${moment(range.last_time, now)}`)),
  ];
}

export function sweepView({ kind, name, done, total, fault }) {
  const title = `${capitalized(kind)} ${name}`;
  return fact(
    title,
    html("progress", { value: done, max: Math.max(total, 1), "aria-label": title }),
    ` ${count(done)} of ${counted(total, "row")}`,
    fault && html("p", { class: "dot warning" }, `Stopped: ${fault}`),
  );
}

export function attributesView(group) {
  const file = group.page_file_bytes === null ? "" : `; the page file has ${bytes(group.page_file_bytes)}`;
  return group.attributes
    .toSorted((one, other) => other.size - one.size)
    .map(({ name, rows, size }) => fact(name, `${counted(rows, "row")}, about ${bytes(size)}`))
    .concat(fact("All rows", `about ${bytes(group.row_memory_bytes ?? 0)} in memory with their cache${file}`));
}

export function streamView({ name, role, items, missed, channels }) {
  const [peers, verb] = role === "producer" ? ["consumer", "sent"] : ["producer", "taken"];
  const connected = counted(channels.filter((each) => each.is_connected).length, peers);
  const failing = channels.find((each) => each.error);
  return fact(
    `${name} (${role})`,
    `${connected}, ${count(items)} ${verb}, ${count(missed)} missed`,
    failing && html("p", { class: "dot warning" }, `${shortId(failing.peer)}: ${failing.error}`),
  );
}

function fact(name, ...value) {
  return html("div", {}, html("dt", {}, name), html("dd", {}, value));
}

export function timelineView(group) {
  return group.events.toReversed().map(({ time, kind, level, message }) =>
    html(
      "li",
      {},
      html("time", { datetime: new Date(time * 1000).toISOString() }, moment(time, group.time)),
      html("span", { class: `rail dot ${EVENT_TONES[kind] ?? LEVEL_TONES[level]}` }),
      html("p", {}, sentence(message)),
    ),
  );
}

/** Capitalize a message, unless it starts with an id, and set its ids as ids. */
function sentence(message) {
  const parts = message.split(/\b([0-9a-f]{10})\b/);
  parts[0] = capitalized(parts[0]);
  return parts.map((part, position) => (position % 2 ? html("span", { class: "id" }, part) : part));
}
