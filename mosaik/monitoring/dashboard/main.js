// Polls the node and updates the page. The fragment of the URL selects the group.

import { Chart } from "./chart.js";
import { update } from "./dom.js";
import { compact, count, counted, duration, shortId } from "./format.js";
import { noticeView, noticesOf, silentNotice } from "./health.js";
import { History } from "./history.js";
import * as views from "./views.js";

/** Milliseconds between polls, while the page is visible and while it is not. */
const POLL_INTERVAL = 1000;
const HIDDEN_POLL_INTERVAL = 5000;
/** Milliseconds after which the node counts as not answering. */
const POLL_TIMEOUT = 4000;

const element = (id) => document.getElementById(id);
const activity = new History();
const charts = [
  new Chart(element("throughput"), {
    series: [
      { key: "applied", label: "Log entries", tone: "accent", isMain: true },
      { key: "failed", label: "Failed", tone: "amber" },
      { key: "rejected", label: "Rejected", tone: "teal" },
    ],
    formatValue: count,
    formatTick: compact,
    minTop: 4,
  }),
  new Chart(element("latency"), {
    series: [
      { key: "commit", label: "Commit", tone: "accent" },
      { key: "sync", label: "Sync", tone: "teal" },
      { key: "apply", label: "Apply", tone: "amber" },
    ],
    formatValue: duration,
    formatTick: duration,
    minTop: 0.002,
  }),
];

/** The node's latest answer, or null. */
let data = null;
/** The fragment for which the node gave that answer. */
let answeredFragment = "";
/** Ends the pause between two polls. */
let pollNow = () => {};

async function fetchData() {
  const query = new URLSearchParams({ group: location.hash.slice(1) });
  try {
    const response = await fetch(`dashboard/data?${query}`, { signal: AbortSignal.timeout(POLL_TIMEOUT) });
    return response.ok ? await response.json() : null;
  } catch {
    return null;
  }
}

async function poll() {
  const fragment = location.hash;
  const answer = await fetchData();
  if (location.hash !== fragment) return poll(); // The answer is about another group.
  document.body.classList.toggle("stale", !answer);
  if (!answer) {
    activity.interrupt();
    showNotices([silentNotice(data)]);
    return;
  }
  data = answer;
  answeredFragment = fragment;
  const [group] = data.node.groups;
  showNotices(noticesOf(data));
  update(element("node"), views.nodeView(data.node));
  showSelection();
  element("streams").hidden = !data.node.streams.length;
  update(element("streams-list"), data.node.streams.map(views.streamView));
  if (group) showGroup(group);
}

function showNotices(notices) {
  update(element("health"), notices.map(noticeView));
  element("health").className = notices[0].severity;
  const prefix = { critical: "Critical · ", warning: "Warning · " }[notices[0].severity] ?? "";
  const title = `${prefix}${data ? `${data.node.network} · ` : ""}mosaik`;
  if (document.title !== title) document.title = title;
}

/** Show the list of groups. Hide the figures unless they are of the group that the URL selects now. */
function showSelection() {
  if (!data) return;
  const answered = data.node.groups[0]?.group;
  const selected = location.hash === answeredFragment ? answered : location.hash.slice(1);
  element("group").hidden = !answered || selected !== answered;
  element("groups").hidden = data.groups.every((each) => each.group === selected);
  const listed = views.matchingGroups(data.groups, element("groups-filter").value);
  const total = counted(data.groups.length, "group");
  update(element("groups-count"), listed.length < data.groups.length ? `${listed.length} of ${total}` : total);
  const list = element("groups-list");
  const focused = list.querySelector(":focus");
  const target = focused?.hash;
  update(list, listed.map((each) => views.groupLinkView(each, selected)));
  // The links are updated in place, so in a new order the focused one leads to another group.
  if (focused?.hash !== target) {
    focused.blur();
    list.querySelector(`[href="${target}"]`)?.focus({ preventScroll: true });
  }
}

function showGroup(group) {
  activity.add(group, data.node.started_at);
  update(element("figures"), views.figuresView(group));
  update(element("members-note"), `of the ${group.name || group.machine} group ${shortId(group.group)}`);
  update(element("members"), views.membersView(group, data.disabled_by));
  element("latency-note").hidden = group.role === "leader";
  update(element("commands-note"), `machine version ${group.machine_version} is in force`);
  update(element("commands"), views.commandsView(group, activity.points.at(-1)));
  element("sweeps").hidden = !group.sweeps.length;
  update(element("sweep-list"), group.sweeps.map(views.sweepView));
  element("backup").hidden = !group.backup;
  if (group.backup) update(element("backup-facts"), views.backupView(group.backup, group.time));
  element("tasks").hidden = !group.tasks;
  if (group.tasks) update(element("task-counts"), views.tasksView(group.tasks));
  element("state").hidden = !group.attributes.length;
  update(element("attributes"), views.attributesView(group));
  update(element("log"), views.logView(group));
  update(element("timeline"), views.timelineView(group));
  const elections = group.events
    .filter(({ kind }) => kind === "leader_elected")
    .map(({ time }) => ({ time, label: "new leader" }));
  for (const chart of charts) chart.show(activity.points, elections, group.time);
}

element("groups-filter").addEventListener("input", showSelection);
window.addEventListener("hashchange", () => {
  showSelection();
  pollNow();
});
document.addEventListener("visibilitychange", () => pollNow());

for (;;) {
  await poll().catch(reportError);
  await new Promise((resolve) => {
    pollNow = resolve;
    setTimeout(resolve, document.hidden ? HIDDEN_POLL_INTERVAL : POLL_INTERVAL);
  });
}
