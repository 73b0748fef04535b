// The node reports only cumulative counters. The page derives rates and percentiles from their differences.

/** The seconds of history that are kept. */
export const MAX_SPAN = 300;
/** The least seconds between two points. */
const STEP = 0.5;
/** The entries by which a healthy follower may trail its leader at the moment of a report. */
const IN_FLIGHT = 10;

export class History {
  /** Oldest first. A value is null where it is unknown, which leaves a gap in the chart. */
  points = [];
  #previous = null;
  #startedAt = null;

  /** Record a report of the group, from a node that started at the time `startedAt`. */
  add(report, startedAt) {
    const previous = this.#previous;
    const isNewProcess = startedAt !== this.#startedAt;
    this.#startedAt = startedAt;
    if (previous && previous.group !== report.group) this.points = [];
    if (!previous || previous.group !== report.group || isNewProcess || hasRestarted(previous, report)) {
      this.interrupt();
      this.#previous = report;
      return;
    }
    if (report.time - previous.time < STEP) return;
    this.points = this.points.filter((point) => point.time >= report.time - MAX_SPAN && point.time < report.time);
    this.points.push(pointBetween(previous, report));
    this.#previous = report;
  }

  /** Leave a gap, because the node did not answer. */
  interrupt() {
    if (this.#previous && this.points.length) this.points.push({ time: this.#previous.time });
    this.#previous = null;
  }
}

function hasRestarted(previous, report) {
  const applied = (each) => each.activity.counters.entries_applied;
  return report.time < previous.time || applied(report) < applied(previous);
}

/** Return whether the node applied old entries between two reports, as after a start, a pause or a partition. */
function hasCaughtUp(previous, report) {
  const [before, after] = [previous, report].map(({ members }) => members.find((each) => each.is_leader)?.applied ?? null);
  // A node that has just resumed still counts as online, but has no word from its leader.
  if (!previous.online || before === null) return true;
  return after !== null && report.applied - previous.applied > 2 * (after - before) + IN_FLIGHT;
}

function pointBetween(previous, report) {
  const [before, after] = [previous.activity, report.activity];
  const rate = (name) => (after.counters[name] - before.counters[name]) / (report.time - previous.time);
  const total = (outcomes) => Object.values(outcomes ?? {}).reduce((sum, value) => sum + value, 0);
  const commandRate = (name) => (total(after.commands[name]) - total(before.commands[name])) / (report.time - previous.time);
  const outcomeRate = (outcome) => (outcomeCount(after, outcome) - outcomeCount(before, outcome)) / (report.time - previous.time);
  const unserved = rate("proposals_rejected") + rate("proposals_unknown");
  // The rate of old entries says nothing about the load.
  if (rate("entries_applied") > 0 && hasCaughtUp(previous, report)) return { time: report.time, failed: unserved };
  return {
    time: report.time,
    commands: new Map(Object.keys(after.commands).map((name) => [name, commandRate(name)])),
    applied: rate("entries_applied"),
    failed: unserved + outcomeRate("failed"),
    rejected: outcomeRate("rejected"),
    commit: percentile(before.commit_latency, after.commit_latency, 0.99),
    sync: percentile(before.sync_latency, after.sync_latency, 0.99),
    apply: percentile(before.apply_latency, after.apply_latency, 0.99),
  };
}

function outcomeCount(activity, outcome) {
  return Object.values(activity.commands).reduce((sum, outcomes) => sum + outcomes[outcome], 0);
}

/** Estimate a percentile of the observations between two states of a histogram, as Prometheus does. */
function percentile(before, after, fraction) {
  const counts = after.counts.map((value, bucket) => value - before.counts[bucket]);
  let rank = fraction * counts.reduce((sum, value) => sum + value, 0);
  if (rank <= 0) return null;
  for (const [bucket, upper] of after.bounds.entries()) {
    const lower = after.bounds[bucket - 1] ?? 0;
    if (rank <= counts[bucket]) return lower + ((upper - lower) * rank) / counts[bucket];
    rank -= counts[bucket];
  }
  return after.bounds.at(-1);
}
