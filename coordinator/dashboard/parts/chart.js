// Curves, drawn by uPlot. The heading above a chart says the newest values, or those at the cursor, which a mouse or the arrow keys move.

import { onThemeChange } from '../theme.js';
import { h, draw, widget } from '../view/draw.js';
import { axisLabels, short } from '../view/words.js';

const HEIGHT_PX = 190;
/** The width of a digit beside an axis. */
const DIGIT_PX = 6;
/** More of them get smaller, or they hide their curve. */
const MANY_DOTS = 24;
/** Steps of the arrow keys through the points of a chart. */
const KEYS = { ArrowLeft: -1, ArrowRight: 1, PageUp: -10, PageDown: 10, Home: -Infinity, End: Infinity };

/**
 * `series` are `{ name, color, dash, dots, points: [[x, y]] }`, by x; `words(y)` and `wordsOfX(x)` write values. `marks` are
 * `{ x }` for moments that concern all curves. Charts with the same `group` share their cursor. `fromZero` says that half as much is to look like half as much.
 */
export function chart(props) {
  return widget(make, props, props.name);
}

function make(first) {
  let props = first;
  const heading = document.createElement('div');
  const field = document.createElement('div');
  const element = document.createElement('figure');
  element.className = 'chart';
  field.className = 'chart-field';
  field.tabIndex = 0;
  field.setAttribute('role', 'group');
  field.setAttribute('aria-label', `${props.name}: arrow keys read values`);
  element.append(heading, field);

  let plot = null;
  let data = aligned(props.series);
  const shape = () => JSON.stringify(props.series.map(({ name, color }) => [name, color]));
  let drawnShape = null;

  const sayValues = () => draw(heading, headingOf(props, data, plot?.cursor.idx));
  const build = () => {
    plot?.destroy();
    drawnShape = shape();
    plot = new uPlot(options(() => props, field, sayValues), data, field);
  };
  const resized = new ResizeObserver(() => {
    if (field.clientWidth === 0) return;
    if (plot) plot.setSize({ width: field.clientWidth, height: HEIGHT_PX });
    else build();
  });
  resized.observe(field);
  const forgetTheme = onThemeChange(() => plot && build());
  field.addEventListener('keydown', (event) => plot && moveCursor(plot, event));
  sayValues();

  return {
    element,
    update(next) {
      const isSame = next.series.every((one, index) => one.points === props.series[index]?.points);
      props = next;
      if (isSame && shape() === drawnShape) return;
      data = aligned(props.series);
      if (plot && shape() === drawnShape) plot.setData(data);
      else if (plot) build();
      sayValues();
    },
    remove() {
      resized.disconnect();
      forgetTheme();
      plot?.destroy();
    },
  };
}

/** The curves over one common row of x, with null where one has no point. */
function aligned(series) {
  const all = [...new Set(series.flatMap(({ points }) => points.map(([x]) => x)))].sort((one, other) => one - other);
  const place = new Map(all.map((x, index) => [x, index]));
  const values = series.map(({ points }) => {
    const row = new Array(all.length).fill(null);
    for (const [x, y] of points) row[place.get(x)] = y;
    return row;
  });
  return [all, ...values];
}

/** The chart's name, and what each curve says at `index`, or at its end. */
function headingOf(props, [all, ...values], index) {
  const isReading = index !== null && index !== undefined && all[index] !== undefined;
  const known = (row) => {
    const until = isReading ? row.slice(0, index + 1) : row;
    return until.findLast((value) => value !== null);
  };
  return [h('figcaption', { class: 'chart-head' },
    h('span', { class: 'chart-name' }, props.name),
    h('span', { class: 'chart-at' }, isReading && props.wordsOfX(all[index])),
    h('span', { class: 'chart-values' }, props.series.map((one, place) =>
      h('span', { class: 'chart-value', key: one.name },
        h('span', { class: `line-sign ${sign(one, props.series)}`, style: { color: `var(--${one.color})` }, 'aria-hidden': 'true' }),
        one.name, ' ', h('b', null, props.words(known(values[place])))))))];
}

/** Dashes tell curves apart where there are any, dots elsewhere. */
function sign({ dash, dots }, series) {
  if (dash) return 'is-dashed';
  return dots && series.every((one) => !one.dash) ? 'is-dots' : '';
}

function options(props, field, cursorMoved) {
  const colour = (name) => {
    field.style.color = `var(--${name})`;
    const found = getComputedStyle(field).color;
    field.style.color = '';
    return found;
  };
  const { series, words, group, fromZero, wordsOfTick = short } = props();
  const markColour = colour('mark');
  const font = `11px ${getComputedStyle(field).fontFamily}`;
  const axis = { stroke: colour('soft'), font, grid: { stroke: colour('line'), width: 1 }, ticks: { show: false } };
  return {
    width: field.clientWidth,
    height: HEIGHT_PX,
    padding: [8, 8, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: true, y: false }, sync: group ? { key: group } : undefined, points: { size: 6 } },
    scales: { x: { time: false }, y: fromZero ? { range: (_, __, most) => [0, 1.08 * (most || 1)] } : {} },
    series: [{}, ...series.map((one) => ({
      label: one.name,
      stroke: colour(one.color),
      width: 1.75,
      dash: one.dash ? [6, 4] : undefined,
      spanGaps: true,
      points: one.dots ? { show: true, size: one.points.length > MANY_DOTS ? 4 : 6, fill: colour('surface') } : { show: false },
    }))],
    axes: [
      { ...axis, size: 26, space: 64, grid: { show: false }, values: (_, ticks) => axisLabels(ticks, wordsOfTick) },
      { ...axis, size: (_, labels) => Math.max(48, ...(labels ?? []).map((label) => 12 + DIGIT_PX * label.length)), values: (_, ticks) => axisLabels(ticks, (value) => words(value, true)) },
    ],
    hooks: { setCursor: [cursorMoved], drawClear: [(plot) => drawMarks(plot, props().marks ?? [], markColour)] },
  };
}

/** Thin lines where something happened to all curves at once. */
function drawMarks(plot, marks, colour) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.strokeStyle = colour;
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([2 * devicePixelRatio, 3 * devicePixelRatio]);
  for (const { x } of marks) {
    const left = Math.round(plot.valToPos(x, 'x', true));
    if (left < bbox.left || left > bbox.left + bbox.width) continue;
    ctx.beginPath();
    ctx.moveTo(left, bbox.top);
    ctx.lineTo(left, bbox.top + bbox.height);
    ctx.stroke();
  }
  ctx.restore();
}

function moveCursor(plot, event) {
  const by = KEYS[event.key];
  const last = plot.data[0].length - 1;
  if (by === undefined || last < 0) return;
  event.preventDefault();
  const from = plot.cursor.idx ?? last;
  const index = Math.min(last, Math.max(0, from + by));
  plot.setCursor({ left: plot.valToPos(plot.data[0][index], 'x'), top: 0 });
}
