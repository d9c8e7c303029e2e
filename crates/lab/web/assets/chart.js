// A chart of the rows of a SQL result over their time column.
//
// It keeps nothing between two draws, so a retracted row is simply absent from the next one. A line
// has at most four points for each pixel, and these include its extremes.

import { fill, h, list, number, set, svg, text } from './dom.js';
import { count, field, refill } from './widgets.js';

const SERIES_MAX = 8;

/** A line with at most this many points shows each as a dot. */
const DOTS_MAX = 60;

const HEIGHT = 260;
const MARGIN = { left: 56, right: 16, top: 10, bottom: 24 };

/** The distances of the ticks of time, in seconds. */
const STEPS = [0.001, 0.01, 0.1, 0.5, 1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400];

export const isNumeric = ({ type }) => /^(\w*INT\b|INTEGER|DECIMAL|DOUBLE|FLOAT)/.test(type);
const isTime = ({ type }) => /^(TIMESTAMP|DATE)/.test(type);
const isLabel = ({ type }) => /^(STRING|VARCHAR|CHAR|BOOLEAN)/.test(type);

/** Whether a result with these columns can be drawn. */
export const hasChart = (columns) => columns.some(isTime) && columns.some(isNumeric);

/** Times in SQL are in UTC. */
const millis = (cell) => (cell == null ? NaN : Date.parse(cell.includes(' ') ? `${cell.replace(' ', 'T')}Z` : cell));
const stamp = (ms) =>
  new Date(ms)
    .toISOString()
    .replace('T', ' ')
    .replace(/(\.000)?Z/, '');
const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 6 });

/** The smallest of 1, 2 and 5 times a power of ten that is at least `least`. */
const round = (least) => [1, 2, 5, 10].map((one) => one * 10 ** Math.floor(Math.log10(least))).find((one) => one >= least);

function ticks(from, to, step) {
  const first = Math.ceil(from / step - 1e-9);
  return Array.from({ length: Math.min(20, Math.floor(to / step + 1e-9) - first + 1) }, (_, at) => (first + at) * step || 0);
}

/** The path of points `{x, y}` in the order of time. A point without `y` is a gap. */
function path(points) {
  let [d, pen] = ['', 'M'];
  for (let from = 0, to; from < points.length; from = to) {
    for (to = from; to < points.length && Math.round(points[to].x) === Math.round(points[from].x);) to++;
    const ys = points
      .slice(from, to)
      .map(({ y }) => y)
      .filter(Number.isFinite);
    const kept = ys.length > 4 ? [ys[0], Math.min(...ys), Math.max(...ys), ys.at(-1)] : ys;
    for (const y of kept) {
      // `h0` makes a point between two gaps visible.
      d += `${pen}${points[from].x.toFixed(1)} ${y.toFixed(1)}${pen === 'M' ? 'h0' : ''}`;
      pen = 'L';
    }
    if (!ys.length) pen = 'M';
  }
  return d;
}

/** A chart with its controls. `draw(rows)` takes objects with a text or null for each column, and `title(name)` gives a column's heading. */
export function chart(columns, title) {
  const names = (test) => columns.filter(test).map(({ name }) => name);
  const [times, numbers, labels] = [isTime, isNumeric, isLabel].map(names);
  const select = (name, options) => {
    const element = h(
      'select',
      { name, onchange: () => draw() },
      options.map(([label]) => h('option', {}, label)),
    );
    return Object.assign(element, { chosen: () => options[element.selectedIndex][1] });
  };
  const each = (all) => all.map((name) => [title(name), [name]]);
  const time = select('time', each(times));
  const values = select('values', [...(numbers.length > 1 ? [['all numbers', numbers]] : []), ...each(numbers)]);
  const others = names((column) => !isTime(column) && !isLabel(column));
  const split = select('series', [...(labels.length > 1 ? [['all texts', labels]] : []), ...each(labels), ['nothing', []], ...each(others)]);
  const [axes, lines, cursor] = [svg('g'), svg('g'), svg('line', { class: 'chart-cursor', y1: MARGIN.top, y2: HEIGHT - MARGIN.bottom })];
  const picture = svg(
    'svg',
    { height: HEIGHT, role: 'img', tabindex: 0, 'aria-label': 'Chart of the result. The arrow keys move through its times; the table has the same rows.' },
    axes,
    cursor,
    lines,
  );
  const legend = h('div', { class: 'chart-legend' });
  const note = h('small', { class: 'muted' });
  let [rows, shown, moments] = [[], [], []];
  let x, pointed;

  /** Shows the values at the time that is pointed at, or else the newest ones. */
  function read(at) {
    pointed = at;
    set(cursor, at == null ? { visibility: 'hidden' } : { visibility: null, x1: x(at), x2: x(at) });
    refill(
      legend,
      h('span', { class: 'muted' }, at == null ? 'Newest' : `${stamp(at)} UTC`),
      shown.map(({ name, points, slot }) => {
        const point = at == null ? points.at(-1) : points.findLast(({ t }) => t <= at);
        const key = svg('svg', { width: 22, height: 8, 'aria-hidden': true }, svg('path', { d: 'M1 4H21', 'data-series': slot }));
        return h('span', {}, key, name, ' ', h('b', {}, point ? (point.cell ?? 'NULL') : '–'), point?.t < at && h('span', { class: 'muted' }, ' (earlier)'));
      }),
    );
  }

  function collect() {
    const [[when], by] = [time.chosen(), split.chosen()];
    const measures = values.chosen().filter((name) => !by.includes(name));
    const all = new Map();
    let timeless = 0;
    for (const row of rows) {
      const t = millis(row[when]);
      if (Number.isNaN(t)) timeless++;
      else
        for (const measure of measures) {
          const name = [...by.map((one) => row[one] ?? 'NULL'), ...(measures.length > 1 || !by.length ? [title(measure)] : [])].join(' · ');
          if (!all.has(name)) all.set(name, []);
          all.get(name).push({ t, cell: row[measure], value: Number(row[measure] ?? NaN) });
        }
    }
    // A series keeps its place and its colour as long as it has rows.
    const slots = new Map(shown.filter(({ name }) => all.has(name)).map(({ name, slot }) => [slot, name]));
    const taken = new Set(slots.values());
    const waiting = [...all.keys()].filter((name) => !taken.has(name));
    shown = Array.from({ length: SERIES_MAX }, (_, slot) => ({ slot, name: slots.get(slot) ?? waiting.shift() }))
      .filter(({ name }) => name != null)
      .map((one) => ({ ...one, points: all.get(one.name).sort((a, b) => a.t - b.t) }));
    text(
      note,
      [
        'Times are in UTC.',
        all.size > shown.length && `Only ${shown.length} of ${number(all.size)} series are drawn; choose others with WHERE.`,
        timeless && `Not drawn: ${count(timeless, 'row')} without a time.`,
      ]
        .filter(Boolean)
        .join(' '),
    );
  }

  function draw(fresh = rows) {
    rows = fresh;
    const width = picture.clientWidth;
    if (!width) return;
    collect();
    const points = shown.flatMap((one) => one.points);
    moments = [...new Set(points.map(({ t }) => t))].sort((a, b) => a - b);
    const [from, to] = moments.length > 1 ? [moments[0], moments.at(-1)] : [(moments[0] ?? 0) - 1000, (moments[0] ?? 0) + 1000];
    const finite = points.map(({ value }) => value).filter(Number.isFinite);
    const [least, most] = [Math.min, Math.max].map((pick) => finite.reduce((a, b) => pick(a, b), 0));
    const rise = round((most - least || 1) / 5);
    const [low, high] = [Math.floor(least / rise) * rise, Math.max(Math.ceil(most / rise) * rise, least + rise)];
    x = (t) => MARGIN.left + ((t - from) / (to - from)) * (width - MARGIN.left - MARGIN.right);
    const y = (value) => MARGIN.top + ((high - value) / (high - low)) * (HEIGHT - MARGIN.top - MARGIN.bottom);
    const seconds = (to - from) / 1000 / Math.max(2, width / 130);
    const step = 1000 * (STEPS.find((one) => one >= seconds) ?? 86_400 * round(seconds / 86_400));
    const label = (t) => (t % 86_400_000 ? stamp(t).slice(11, step < 60_000 ? undefined : 16) : stamp(t).slice(0, 10));
    fill(
      axes,
      ticks(low, high, rise).map((value) => [
        svg('line', { x1: MARGIN.left, x2: width - MARGIN.right, y1: y(value), y2: y(value) }),
        svg('text', { x: MARGIN.left - 8, y: y(value) + 4, 'text-anchor': 'end' }, compact.format(value)),
      ]),
      moments.length > 0 &&
        ticks(from, to, step).map((t) => svg('text', { x: x(t), y: HEIGHT - 6, 'text-anchor': x(t) > width - 40 ? 'end' : 'middle' }, label(t))),
    );
    list(
      lines,
      shown,
      ({ slot }) => slot,
      ({ slot }) => svg('g', { 'data-series': slot }, svg('path'), svg('path', { class: 'chart-dots' })),
      (line, one) => {
        const placed = one.points.map(({ t, value }) => ({ x: x(t), y: y(value) }));
        set(line.firstChild, { d: path(placed) });
        set(line.lastChild, { d: placed.length <= DOTS_MAX ? placed.map((point) => path([point])).join('') : null });
      },
    );
    read(moments.includes(pointed) ? pointed : null);
  }

  picture.onpointermove = ({ clientX }) => {
    const distance = (t) => Math.abs(x(t) - clientX + left);
    const { left } = picture.getBoundingClientRect();
    if (moments.length) read(moments.reduce((a, b) => (distance(b) < distance(a) ? b : a)));
  };
  picture.onpointerleave = picture.onblur = () => read(null);
  picture.onkeydown = (event) => {
    const at = pointed == null ? moments.length : moments.indexOf(pointed);
    const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: moments.length }[event.key];
    if (next == null) return;
    event.preventDefault();
    read(moments[Math.max(0, Math.min(next, moments.length - 1))]);
  };
  new ResizeObserver(() => draw()).observe(picture);
  const controls = h('div', { class: 'row' }, field('Time', time), field('Values', values), field('One line for each', split));
  return Object.assign(h('div', { class: 'chart' }, controls, picture, legend, note), { draw });
}
