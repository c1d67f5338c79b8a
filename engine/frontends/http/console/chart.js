// A line chart of the recent samples.

import { fill, html, styled, svg } from "./dom.js";
import { formatClock, formatDuration } from "./format.js";

/**
 * @import { Sample } from "./monitor.js"
 * @typedef {{x: number, y: number | null, value: number | null, sample: Sample}} Point In percent.
 */

const STEPS_MAX = 4;

/**
 * An axis from zero with grid lines at round numbers.
 * @param {number} valueMax
 */
function axisFor(valueMax) {
  const range = Math.max(valueMax, STEPS_MAX);
  const magnitude = 10 ** Math.floor(Math.log10(range / STEPS_MAX));
  const step = magnitude * ([1, 2, 5].find((at) => at * magnitude * STEPS_MAX >= range) ?? 10);
  const steps = Math.ceil(range / step);
  return { steps, top: steps * step };
}

/**
 * The line and the area below it. Points without a value are gaps.
 * @param {Point[]} points
 */
function drawing(points) {
  /** @type {Point[][]} */
  const runs = [[]];
  for (const point of points) {
    if (point.y === null) runs.push([]);
    else runs[runs.length - 1].push(point);
  }
  let [line, dots, area] = ["", "", ""];
  for (const run of runs.filter((at) => at.length > 0)) {
    const path = `M${run.map(({ x, y }) => `${x.toFixed(2)} ${y?.toFixed(2)}`).join("L")}h0`;
    if (run.length === 1) dots += path;
    else line += path;
    area += `${path}V100H${run[0].x.toFixed(2)}z`;
  }
  return svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
    svg("path", { class: "area", d: area }),
    svg("path", { class: "line", d: line }),
    svg("path", { class: "line dots", d: dots }),
  );
}

/**
 * Only the last election has a label, since several would overlap.
 * @param {Point} point
 * @param {number} index
 * @param {Point[]} all
 */
function leaderMark({ x, sample }, index, all) {
  const label = index === all.length - 1 && html("span", "", `Node ${sample.newLeader} elected`);
  return styled(html("div", x > 50 ? "mark flipped" : "mark", label), { left: `${x}%` });
}

export class Chart {
  #plot = html("div", "plot");
  #cursor = html("div", { class: "cursor", hidden: true });
  #times = html("div", "times");
  /** @type {Point[]} */
  #points = [];
  /** @type {number | null} The pointer's position in percent. */
  #pointer = null;
  #title;
  #valueOf;
  #format;

  /**
   * @param {string} title
   * @param {(sample: Sample) => number | null} valueOf
   * @param {(value: number) => string} format
   */
  constructor(title, valueOf, format) {
    this.#title = title;
    this.#valueOf = valueOf;
    this.#format = format;
    /** @param {PointerEvent} event */
    const track = (event) => {
      const { left, width } = this.#plot.getBoundingClientRect();
      this.#pointer = event.type === "pointerleave" ? null : (100 * (event.clientX - left)) / width;
      this.#showCursor();
    };
    const attributes = { class: "chart", role: "img", onpointermove: track, onpointerleave: track };
    this.element = html("div", attributes, this.#plot, this.#times);
  }

  /**
   * @param {Sample[]} samples
   * @param {number} seconds The width of the chart.
   */
  show(samples, seconds) {
    const end = samples.at(-1)?.time ?? 0;
    const values = samples.map(this.#valueOf);
    const peak = Math.max(0, ...values.map((value) => value ?? 0));
    const { steps, top } = axisFor(peak);
    this.#points = samples.map((sample, index) => {
      const value = values[index];
      const x = 100 - (end - sample.time) / (10 * seconds);
      return { x, y: value === null ? null : 100 - (100 * value) / top, value, sample };
    });
    const lines = Array.from({ length: steps + 1 }, (_, index) => {
      const text = index === 0 ? "0" : peak > 0 && this.#format((top * index) / steps);
      const bottom = `${(100 * index) / steps}%`;
      return styled(html("div", "rule", html("span", "", text)), { bottom });
    });
    const marks = this.#points.filter(({ sample }) => sample.newLeader !== null).map(leaderMark);
    fill(this.#plot, ...lines, drawing(this.#points), ...marks, this.#cursor);
    const times = [seconds, seconds / 2].map((at) =>
      at < 120 ? `${formatDuration(at)} ago` : `${at / 60} min ago`,
    );
    fill(this.#times, ...[...times, "now"].map((text) => html("span", "", text)));
    this.element.ariaLabel = `${this.#title}: at most ${this.#format(peak)} since ${times[0]}`;
    this.#showCursor();
  }

  #showCursor() {
    const pointer = this.#pointer ?? Infinity;
    const [nearest] = this.#points
      .filter(({ x, value }) => value !== null && Math.abs(x - pointer) < 5)
      .sort((one, other) => Math.abs(one.x - pointer) - Math.abs(other.x - pointer));
    this.#cursor.hidden = !nearest;
    if (!nearest) return;
    const value = html("strong", "", this.#format(nearest.value ?? 0));
    const label = html("span", "", value, formatClock(nearest.sample.time));
    fill(this.#cursor, styled(html("i"), { top: `${nearest.y}%` }), label);
    this.#cursor.classList.toggle("flipped", nearest.x > 50);
    this.#cursor.style.left = `${nearest.x}%`;
  }
}
