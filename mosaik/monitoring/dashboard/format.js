// Turns numbers, times and ids into text.

const UNKNOWN = "–";
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });
const CLOCK = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const DAY = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/** The prefix by which logs and the command line name a peer or a group. */
export function shortId(id) {
  return id.slice(0, 10);
}

export function count(value) {
  return value === null ? UNKNOWN : WHOLE.format(value);
}

export function counted(value, singular, plural = `${singular}s`) {
  return `${count(value)} ${value === 1 ? singular : plural}`;
}

export function compact(value) {
  return value === null ? UNKNOWN : COMPACT.format(value);
}

export function duration(seconds) {
  if (seconds === null) return UNKNOWN;
  if (seconds === 0) return "0";
  if (seconds < 0.001) return `${ROUNDED.format(seconds * 1e6)} µs`;
  return seconds < 1 ? `${ROUNDED.format(seconds * 1e3)} ms` : `${ROUNDED.format(seconds)} s`;
}

export function age(seconds) {
  if (seconds < 120) return `${count(Math.max(seconds, 0))} s`;
  if (seconds < 7200) return `${count(seconds / 60)} min`;
  return seconds < 172800 ? `${count(seconds / 3600)} h` : `${count(seconds / 86400)} days`;
}

export function bytes(size) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), units.length - 1);
  return `${ROUNDED.format(size / 1024 ** power)} ${units[power]}`;
}

/** The local time of day of a Unix time in seconds. */
export function clock(time) {
  return CLOCK.format(time * 1000);
}

/** Like `clock`, with the date if it differs from that of `now`. */
export function moment(time, now) {
  const day = DAY.format(time * 1000);
  return day === DAY.format(now * 1000) ? clock(time) : `${day} ${clock(time)}`;
}

export function capitalized(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
