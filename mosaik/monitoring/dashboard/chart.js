// A line chart over time. Its legend shows the latest values, or those under the pointer.

import { html, svg, update } from "./dom.js";
import { clock } from "./format.js";
import { MAX_SPAN } from "./history.js";

const MARGIN = { top: 14, right: 16, bottom: 28, left: 58 };
/** The time axis grows through these spans, in seconds, as the history fills. */
const SPANS = [30, 60, 120, MAX_SPAN];
/** The least pixels between two labels of the time axis, and between two labels of elections. */
const LABEL_WIDTH = 75;

export class Chart {
  #card;
  #canvas;
  #options;
  #size = { width: 0, height: 0 };
  #data = { points: [], marks: [], now: 0 };
  #pointerX = null;

  /**
   * @param card The element that contains the chart's `svg` and `.legend`.
   * @param options.series The lines: `key` in a point, `label`, `tone` (a CSS class) and `isMain`. The main
   *     line is filled and always shown. Another line is shown only if it has a value above zero.
   * @param options.formatValue Formats a value for the legend.
   * @param options.formatTick Formats a value for the axis.
   * @param options.minTop The least value at the top of the axis.
   */
  constructor(card, options) {
    this.#card = card;
    this.#canvas = card.querySelector("svg");
    this.#options = options;
    new ResizeObserver(([entry]) => {
      this.#size = entry.contentRect;
      this.#draw();
    }).observe(this.#canvas);
    this.#canvas.addEventListener("pointermove", (event) => this.#point(event.offsetX));
    this.#canvas.addEventListener("pointerleave", () => this.#point(null));
  }

  /** Show the points up to the time `now`, and a vertical line for each mark, `{time, label}`. */
  show(points, marks, now) {
    this.#data = { points, marks, now };
    this.#draw();
  }

  #point(x) {
    this.#pointerX = x;
    this.#draw();
  }

  #draw() {
    if (!this.#size.width) return;
    const { points, marks } = this.#data;
    const series = this.#options.series.filter(({ key, isMain }) => isMain || points.some((point) => point[key] > 0));
    const scale = this.#scale();
    const pointed = this.#pointerX === null ? null : nearest(points, scale, this.#pointerX);
    const isEmpty = !points.some((point) => series.some(({ key }) => isKnown(point[key])));
    update(
      this.#canvas,
      svg("g", {}, valueAxis(scale, this.#options.formatTick)),
      svg("g", {}, timeAxis(scale)),
      series.map((each) => line(points, each, scale)).reverse(),
      svg("g", {}, verticalMarks(marks, scale)),
      pointed && vertical(scale.x(pointed.time), scale, "cursor"),
      isEmpty && label((scale.left + scale.right) / 2, (scale.top + scale.bottom) / 2 - 8, "middle", "No activity yet"),
    );
    this.#describe(series, pointed ?? points.at(-1) ?? {});
  }

  #scale() {
    const { points, now } = this.#data;
    const { series, minTop } = this.#options;
    const span = SPANS.find((each) => each >= now - (points[0]?.time ?? now)) ?? MAX_SPAN;
    const highest = Math.max(minTop, ...points.flatMap((point) => series.map(({ key }) => point[key] ?? 0)));
    const step = roundUp(highest / 4);
    const steps = Math.ceil(highest / step);
    const [left, right] = [MARGIN.left, this.#size.width - MARGIN.right];
    const [top, bottom] = [MARGIN.top, this.#size.height - MARGIN.bottom];
    return {
      left, right, top, bottom, step, steps, now, span,
      x: (time) => Math.round(Math.max(left, right - ((now - time) / span) * (right - left))),
      y: (value) => Math.round(bottom - (value / (step * steps)) * (bottom - top)),
    };
  }

  #describe(series, point) {
    const { formatValue } = this.#options;
    const values = series.map((each) => ({ ...each, text: formatValue(point[each.key] ?? null) }));
    update(
      this.#card.querySelector(".legend"),
      values.map(({ label, tone, text }) =>
        html("div", {}, html("dt", { class: `dot ${tone}` }, label), html("dd", {}, text)),
      ),
    );
    const summary = values.map(({ label, text }) => `${label} ${text}`).join(", ");
    this.#canvas.setAttribute("aria-label", `Line chart. ${summary}`);
  }
}

function valueAxis(scale, format) {
  return Array.from({ length: scale.steps + 1 }, (_, number) => {
    const value = number * scale.step;
    const y = scale.y(value);
    return [
      svg("line", { class: "grid", x1: scale.left, x2: scale.right, y1: y, y2: y }),
      label(scale.left - 8, y + 4, "end", format(value)),
    ];
  });
}

function timeAxis(scale) {
  const least = (scale.span * LABEL_WIDTH) / (scale.right - scale.left);
  const step = [5, 10, 15, 30, 60].find((each) => each >= least) ?? 120;
  const labels = [];
  for (let time = Math.ceil((scale.now - scale.span) / step) * step; time < scale.now; time += step) {
    const x = scale.x(time);
    if (x > scale.left + 12 && x < scale.right - 12) labels.push(label(x, scale.bottom + 18, "middle", clock(time)));
  }
  return labels;
}

function line(points, { key, tone, isMain }, scale) {
  const runs = [[]];
  for (const point of points) {
    if (isKnown(point[key])) runs.at(-1).push([scale.x(point.time), scale.y(point[key])]);
    else runs.push([]);
  }
  const drawn = runs.filter((run) => run.length);
  // "h0" makes a run of one point visible as a dot.
  const stroke = drawn.map((run) => `M${run.join("L")}h0`).join("");
  const area = drawn.map((run) => `M${run.join("L")}V${scale.bottom}H${run[0][0]}Z`).join("");
  return svg(
    "g",
    { class: tone },
    isMain && svg("path", { class: "area", d: area }),
    svg("path", { class: "series", d: stroke }),
  );
}

function verticalMarks(marks, scale) {
  let labelledX = scale.left - 10;
  return marks
    .filter(({ time }) => time > scale.now - scale.span)
    .map(({ time, label: text }) => {
      const x = scale.x(time);
      const hasRoom = x - labelledX > LABEL_WIDTH;
      if (hasRoom) labelledX = x;
      return [vertical(x, scale, "mark"), hasRoom && label(x, scale.top - 5, "end", text)];
    });
}

function vertical(x, scale, kind) {
  return svg("line", { class: kind, x1: x, x2: x, y1: scale.top, y2: scale.bottom });
}

function label(x, y, anchor, text) {
  return svg("text", { x, y, "text-anchor": anchor }, text);
}

function nearest(points, scale, x) {
  const distance = (point) => Math.abs(scale.x(point.time) - x);
  return points.reduce((best, point) => (distance(point) < distance(best) ? point : best), points[0]);
}

/** Round up to 1, 2, 2.5 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 2.5, 5, 10].find((factor) => power * factor >= value);
}

function isKnown(value) {
  return typeof value === "number";
}
