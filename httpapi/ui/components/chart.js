// A chart with a time axis in the display zone, drawn by uPlot. It follows its container's width and the colour scheme.

import { element } from "../lib/dom.js";
import { formatTime } from "../lib/format.js";
import { toLocalTime } from "../lib/timezone.js";
import { withPrefix } from "../lib/urls.js";

const FONT = '11px system-ui, -apple-system, "Segoe UI", Roboto, "Noto Sans", "DejaVu Sans", sans-serif';
const [SECOND, MINUTE, HOUR, DAY] = [1000, 60000, 3600000, 86400000];
const TIME_STEPS = [
  ...[1, 2, 5, 10, 15, 30].flatMap((size) => [size * SECOND, size * MINUTE]),
  ...[1, 2, 3, 6, 12].map((size) => size * HOUR),
  ...[1, 2, 7, 14, 30, 90, 365, 3650].map((size) => size * DAY),
].sort((a, b) => a - b);
const WHOLE_STEPS = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((size) => size * 10 ** power)).flat();
const DURATION_STEPS = [...WHOLE_STEPS.filter((step) => step < SECOND), ...TIME_STEPS];
const COMPACT = new Intl.NumberFormat("en", { notation: "compact" });

/** Create a chart. Returns {root, update}.
 *
 * `kind` is "bars" (stacked top down, each covering `stepMs` from its time), "lines" or "points". `series` is a list of
 * {label, tone, urlOf, isRare}; `urlOf()` makes its legend entry a link, and a rare series has none while its total is 0.
 * `formatDuration` marks the values as milliseconds and formats them. `onPick(index)` is called when a point is clicked.
 *
 * `update({times, values, summary, totals, stepMs, missing, marked})` draws `values`, one list per series with null for a gap, at
 * ascending `times` in milliseconds. `summary` is the chart in words, for screen readers. The legend shows `totals`, or the values
 * under the pointer. `missing` flags the times without data, and `marked` is a range to highlight, as [from, to]. */
export function chart({ title, kind, series, signal, formatDuration = null, onPick = null, height = 130 }) {
  const format = formatDuration ?? ((value) => value.toLocaleString("en-GB"));
  const figure = element("div", { class: `chart-figure${onPick ? " chart-pickable" : ""}`, role: "img" });
  figure.style.height = `${height}px`;
  const pointed = element("span", { class: "soft" });
  const legend = element("div", { class: "chart-legend" });
  const head = element("div", { class: "chart-head" }, element("h2", {}, title), pointed);
  const root = element("div", { class: "card chart" }, head, figure, legend);
  const entries = series.map(({ label, tone, urlOf }) => {
    const value = element("strong");
    const node = element(urlOf ? "a" : "span", {}, element("span", { class: `swatch swatch-${tone}` }), `${label} `, value);
    legend.append(node);
    return { node, value };
  });
  let data = null;
  let plot = null;

  function showLegend(index = null) {
    pointed.textContent = index === null ? "" : formatTime(data.times[index]);
    entries.forEach(({ node, value }, number) => {
      const { urlOf, isRare } = series[number];
      node.hidden = Boolean(isRare) && !data.totals?.[number];
      const shown = index === null ? data.totals?.[number] : data.values[number][index];
      value.textContent = shown === undefined ? "" : shown === null ? "–" : format(shown);
      if (urlOf) node.href = withPrefix(urlOf());
    });
  }

  function update(latest) {
    data = { stepMs: 0, ...latest };
    figure.setAttribute("aria-label", `${title}: ${data.summary}`);
    showLegend();
    plot?.setData(plotted(kind, data));
  }

  async function start() {
    // Loaded on first use, because it is larger than the rest of the dashboard.
    const { default: uPlot } = await import("../vendor/uplot/uPlot.esm.js");
    if (signal.aborted) return;
    const options = plotOptions(uPlot, { kind, series, formatDuration, current: () => data });
    options.hooks.setCursor = [({ cursor }) => data && showLegend(cursor.idx ?? null)];
    plot = new uPlot({ ...options, width: figure.clientWidth || 300, height }, plotted(kind, data), figure);
    plot.over.addEventListener("click", () => Number.isInteger(plot.cursor.idx) && onPick?.(plot.cursor.idx));
    const observer = new ResizeObserver(() => figure.clientWidth > 0 && plot.setSize({ width: figure.clientWidth, height }));
    observer.observe(figure);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => plot.redraw(), { signal });
    signal.addEventListener("abort", () => [observer.disconnect(), plot.destroy()]);
  }

  start().catch(() => figure.replaceChildren(element("p", { class: "soft" }, "The chart could not be loaded. Reload the page.")));
  return { root, update };
}

/** Return uPlot's columns. Stacked bars are running totals, tallest first, so that each is drawn over the one before. */
function plotted(kind, data) {
  if (data === null) return [[]];
  const times = data.times.map((time) => time + data.stepMs / 2);
  if (kind !== "bars") return [times, ...data.values];
  const totals = times.map(() => 0);
  const stacked = data.values.toReversed().map((values) => values.map((value, index) => (value ? (totals[index] += value) : null)));
  return [times, ...stacked.reverse()];
}

function plotOptions(uPlot, { kind, series, formatDuration, current }) {
  const colour = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
  const axis = { font: FONT, stroke: colour("soft"), gap: 4, ticks: { show: false }, grid: { stroke: colour("line"), width: 1 } };
  const shapeOf = (paint) =>
    ({
      bars: { fill: paint, width: 0, paths: uPlot.paths.bars({ size: [0.85, 40, 2] }), points: { show: false } },
      lines: { width: 2, points: { show: true, size: 4, fill: paint, filter: isolatedPoints } },
      points: { paths: () => null, points: { show: true, size: 6, fill: paint } },
    })[kind];
  const paints = series.map(({ tone }) => colour(`bar-${tone}`));
  const labelsWidth = (_, labels) => 10 + 6.5 * Math.max(3, ...(labels ?? []).map((label) => label.length));
  const valueSteps = formatDuration ? DURATION_STEPS : WHOLE_STEPS;
  const valueLabel = (value) => (value && formatDuration ? formatDuration(value) : COMPACT.format(value));
  return {
    legend: { show: false },
    padding: [8, 24, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: {
      x: { time: false, range: (plot) => timeRange(plot.data[0], current()?.stepMs) },
      y: { range: (_, low, high) => [0, Math.max(high ?? 0, 1) * 1.08] },
    },
    axes: [
      { ...axis, size: 20, space: 64, incrs: TIME_STEPS, splits: timeTicks, values: timeLabels },
      { ...axis, size: labelsWidth, space: 22, incrs: valueSteps, values: (_, ticks) => ticks.map(valueLabel) },
    ],
    series: [{}, ...paints.map((paint) => ({ stroke: paint, ...shapeOf(paint) }))],
    hooks: { draw: [(plot) => current() && shade(plot, current(), colour)] },
  };
}

function timeRange(times, stepMs) {
  // uPlot's own minimum and maximum are of no use here, because it widens those of a single point to decades.
  const [first, last] = [times[0], times.at(-1)];
  const margin = stepMs ? stepMs / 2 : Math.max((last - first) / 30, 5 * SECOND);
  return times.length === 0 ? [null, null] : [first - margin, last + margin];
}

/** Place the ticks at round times of the display zone. uPlot's own zone support goes through the browser's zone, which misplaces
 * them around that zone's clock changes. */
function timeTicks(_, axis, from, to, step) {
  const offsetAt = (time) => Date.parse(`${toLocalTime(time)}Z`) - Math.floor(time / SECOND) * SECOND;
  const ticks = [];
  for (let wall = Math.floor((from + offsetAt(from)) / step) * step; wall <= to + offsetAt(from) + step; wall += step) {
    const time = wall - offsetAt(from);
    ticks.push(step > HOUR ? wall - offsetAt(time) : time);
  }
  return ticks.filter((time) => time >= from && time <= to);
}

function timeLabels(_, ticks, axis, space, step) {
  return ticks.map((tick) => {
    const [, day, year, time] = /^(\d+ \w+) (\d+), (.*)$/.exec(formatTime(tick));
    if (step >= 90 * DAY) return `${day.slice(3)} ${year}`;
    return step >= DAY || time === "00:00:00" ? day : time.slice(0, step < MINUTE ? 8 : 5);
  });
}

/** Return the indexes of the values that have a gap on both sides, which a line would not show. */
function isolatedPoints(plot, number) {
  const values = plot.data[number];
  return [...values.keys()].filter((index) => values[index] !== null && (values[index - 1] ?? values[index + 1] ?? null) === null);
}

/** Shade the marked range, and the intervals without data, which would otherwise look like zeros. */
function shade(plot, { times, stepMs, marked, missing = [] }, colour) {
  const { ctx, bbox } = plot;
  const place = (time) => Math.round(Math.min(Math.max(plot.valToPos(time, "x", true), bbox.left), bbox.left + bbox.width));
  const fill = (name, from, to) => {
    ctx.fillStyle = colour(name)();
    ctx.fillRect(place(from), bbox.top, place(to) - place(from), bbox.height);
  };
  ctx.save();
  ctx.globalAlpha = 0.14;
  times.forEach((time, index) => missing[index] && fill("bar-calm", time, time + stepMs));
  ctx.globalAlpha = 0.45;
  if (marked) fill("bar-warn", ...marked);
  ctx.globalAlpha = 1;
  const leading = missing.includes(false) ? missing.indexOf(false) : missing.length;
  if (leading > times.length / 4) {
    Object.assign(ctx, { font: FONT.replace("11", 11 * devicePixelRatio), fillStyle: colour("soft")(), textAlign: "center" });
    ctx.fillText("No data", place(times[0] + (leading * stepMs) / 2), bbox.top + bbox.height * 0.4);
  }
  ctx.restore();
}
