// The sentences at the top of the page: what is wrong and what to do, or that all is well.

import { html, svg } from "./dom.js";
import { clock, counted, shortId } from "./format.js";

const ICONS = {
  ok: { name: "OK", path: "M7.5 12.5l3 3 6-7" },
  neutral: { name: "Note", path: "M12 7v.1M12 11.5V17" },
  warning: { name: "Warning", path: "M12 7v5.5M12 17v.1" },
  critical: { name: "Critical", path: "M8.5 8.5l7 7M15.5 8.5l-7 7" },
};

/** Return the notices for the dashboard's data, worst first. Each has a severity, a message and a remedy. */
export function noticesOf({ node, groups }) {
  const [group] = node.groups;
  const notices = [...node.problems, ...(group?.problems ?? [])];
  if (!group && groups.length) {
    notices.push({
      severity: "warning",
      message: "This node does not run that group.",
      remedy: "The group is closed, or runs on other nodes. Select a group in the list below.",
    });
  }
  const others = groups.filter((each) => each.severity && each.group !== group?.group);
  if (others.length) {
    notices.push({
      severity: others.some((each) => each.severity === "critical") ? "critical" : "warning",
      message: `${counted(others.length, "other group has", "other groups have")} a problem.`,
      remedy: "Select a group in the list below to see it. Groups with a problem are listed first.",
    });
  }
  if (notices.length) return notices;
  if (group) return [healthy(group, groups.length)];
  return [{ severity: "neutral", message: "This node has joined no group.", remedy: "A group appears here when the application joins it." }];
}

/** Return the notice for a node that does not answer. `data` is its last answer, if there was one. */
export function silentNotice(data) {
  const check = "Check that its process is running and that this browser can reach it.";
  if (!data) return { severity: "critical", message: "This node does not answer.", remedy: check };
  const { peer, time, groups } = data.node;
  const others = (groups[0]?.members ?? []).filter((member) => member.peer !== peer);
  const elsewhere = others.length ? " The other members may still be serving: open the dashboard of one of them." : "";
  return {
    severity: "critical",
    message: `This node (${shortId(peer)}) stopped answering. The page shows its state at ${clock(time)}.`,
    remedy: check + elsewhere,
  };
}

export function noticeView({ severity, message, remedy }) {
  const { name, path } = ICONS[severity];
  return html(
    "div",
    { class: `notice ${severity}` },
    svg(
      "svg",
      { viewBox: "0 0 24 24", role: "img", "aria-label": name },
      svg("circle", { cx: 12, cy: 12, r: 11, fill: "currentColor" }),
      svg("path", { d: path }),
    ),
    html("p", {}, html("strong", {}, withCode(message)), withCode(remedy)),
  );
}

function healthy(group, groupCount) {
  const voters = group.members.filter((member) => member.role === "voter").length;
  const spare = Math.floor((voters - 1) / 2);
  const subject = groupCount > 1 ? "The selected group" : "It";
  return {
    severity: "ok",
    message: groupCount > 1 ? `All ${counted(groupCount, "group")} are healthy.` : "The group is healthy.",
    remedy:
      spare > 0
        ? `${subject} has ${voters} voters and stays available if ${spare} of them ${spare === 1 ? "fails" : "fail"}.`
        : `${subject} has ${counted(voters, "voter")}. It needs three to stay available when one fails.`,
  };
}

/** The node writes commands in backticks. */
function withCode(text) {
  return text.split("`").map((part, position) => (position % 2 ? html("code", {}, part) : part));
}
