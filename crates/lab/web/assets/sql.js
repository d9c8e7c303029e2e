// The SQL view of the Data tab: a console for statements that only read, and the sources and views.
// A statement runs only on request, never by a refresh. Its result grows as the changes arrive.

import { stream } from './api.js';
import { chart, hasChart, isNumeric } from './chart.js';
import { fill, h, text } from './dom.js';
import { Listing, PAGE } from './listing.js';
import { words } from './values.js';
import { badge, button, count, enable, pagedTable, sourceField, statusLine } from './widgets.js';

/** The most rows of a result that are kept, and the most characters of their JSON. */
const ROWS_MAX = 10_000;
const CHARACTERS_MAX = 16 << 20;

/** The rows of a page of a result. */
const RESULT_PAGE = 100;

/** The shortest pause between two draws of a result, in milliseconds. */
const DRAW_MS = 250;

const definitions = (run) => ({
  empty: ['A source makes the events of a stream rows. Create one:', `quorate sql -e "CREATE SOURCE visits (n INT) FROM STREAM 'visits'"`],
  columns: ['Name and columns', 'Statement'],
  async read(call, _, pageToken) {
    const { definitions = [], nextPageToken } = await call('sql.v1.SqlService/ListDefinitions', { pageToken, pageSize: PAGE });
    const rows = definitions.map(({ name, kind, columns = [] }) => {
      const quoted = `\`${name.replaceAll('`', '``')}\``;
      const type = words(kind, 2);
      const actions = { query: ['Show', `SHOW CREATE QUERY ${quoted}`], 'materialized view': ['Follow', `SELECT * FROM ${quoted} EMIT CHANGES`] };
      const [label, sql] = actions[type] ?? ['Select', `SELECT * FROM ${quoted} LIMIT 100`];
      const about = [h('strong', {}, name), ' ', badge(type), h('small', {}, columns.map((column) => `${column.name} ${column.type}`).join(', '))];
      return { id: name, cells: [about, button('select', [label, h('span', { class: 'sr-only' }, name)], () => run(sql), 'small')] };
    });
    return { rows, next: nextPageToken };
  },
});

/** A row with texts as its values. Numbers are quoted first, so that a BIGINT or DECIMAL keeps all its digits. */
function parse(json) {
  const row = JSON.parse(json.replace(/"(?:[^"\\]|\\.)*"|(-?\d[\d.eE+-]*)/g, (token, number) => (number ? `"${token}"` : token)));
  for (const name in row) if (row[name] != null) row[name] = typeof row[name] === 'object' ? JSON.stringify(row[name]) : String(row[name]);
  return row;
}

/** The rows that remain after the changes of a result, in the order of their arrival. */
class Rows {
  #all = new Set();
  /** The equal rows of each JSON, the oldest first. */
  #equal = new Map();
  #characters = 0;
  dropped = 0;

  get isOverfull() {
    return this.#all.size > ROWS_MAX || this.#characters > CHARACTERS_MAX;
  }

  apply({ kind, json }) {
    if (/BEFORE|DELETE/.test(kind)) {
      // A row that is not here was dropped, and no longer counts as that.
      if (!this.#remove(json)) this.dropped--;
      return;
    }
    const row = { json };
    this.#all.add(row);
    if (!this.#equal.get(json)?.push(row)) this.#equal.set(json, [row]);
    this.#characters += json.length;
  }

  dropOldest() {
    for (const { json } of this.#all) {
      if (!this.isOverfull) return;
      this.#remove(json);
      this.dropped++;
    }
  }

  list() {
    return Array.from(this.#all, (row) => (row.parsed ??= parse(row.json)));
  }

  #remove(json) {
    const equal = this.#equal.get(json);
    if (!equal) return false;
    this.#all.delete(equal.shift());
    if (!equal.length) this.#equal.delete(json);
    this.#characters -= json.length;
    return true;
  }
}

/** The table of a result, below its chart if it can have one. */
function resultView({ columns, continuous, titles = {} }) {
  const rows = new Rows();
  const table = pagedTable('Result', RESULT_PAGE);
  const title = (name) => (Object.hasOwn(titles, name) ? titles[name] : name);
  const plot = hasChart(columns) && chart(columns, title);
  const totals = h('p', { class: 'muted', role: continuous ? null : 'status' });
  const headings = columns.map((column) => ({ title: title(column.name), numeric: isNumeric(column) }));
  const draw = (progress) => {
    const all = rows.list();
    if (plot) plot.draw(all);
    table.draw(headings, continuous ? all.toReversed() : all, (row) => columns.map(({ name }) => row[name] ?? h('span', { class: 'muted' }, 'NULL')));
    // Only a query of materialized views has a log time, and `events` counts their rows too.
    const from = progress && !progress.logTime ? ` from ${count(progress.events, 'event')}` : '';
    const read = progress ? `${from}, ${progress.late ?? 0} late, ${progress.skipped ?? 0} skipped` : '';
    const dropped = rows.dropped > 0 ? ` The page has dropped ${count(rows.dropped, 'older row')}.` : '';
    text(totals, `${count(all.length, 'row')}${read}${continuous ? '; the latest change first' : ''}.${dropped}`);
  };
  return { rows, continuous, draw, elements: [plot, totals, table] };
}

/** The view, in the shape that data.js expects. */
export function sqlView() {
  const input = sourceField({ rows: 5, 'aria-label': 'SQL statement', placeholder: 'SHOW SOURCES' }, run);
  const status = statusLine();
  const notes = h('div', { class: 'sql-notes', role: 'status' });
  const result = h('div', { class: 'sql-result stack' });
  const stopButton = enable(
    button('stop', 'Stop', () => running.abort('The query was stopped, so the result is incomplete.')),
    false,
  );
  let running;
  /** The continuous statement that runs, or that runs again when the view is visible. */
  let live;

  function run(sql = input.value.trim() ? input.value : input.placeholder) {
    input.value = sql;
    execute(sql);
  }

  async function execute(sql) {
    running?.abort();
    const own = (running = new AbortController());
    let view, progress, timer, outcome;
    live = null;
    const draw = () => {
      timer = null;
      view?.draw(progress);
    };
    enable(stopButton, true);
    status.say('Running…');
    fill(result);
    fill(notes);
    try {
      for await (const part of stream('/api/sql', { sql }, own.signal)) {
        if (part.header) {
          view = resultView(part.header);
          fill(result, view.elements);
          if (view.continuous) live = sql;
          if (view.continuous) status.say('Live: the result follows new events.', 'good');
        }
        if (part.text ?? part.message) fill(result, h('pre', { class: 'scroll', tabindex: 0 }, part.text ?? part.message));
        for (const note of part.notes ?? []) notes.append(h('p', { class: 'muted' }, `note: ${note}`));
        progress = part.progress ?? progress;
        for (const change of part.rows?.rows ?? []) view.rows.apply(change);
        if (view?.continuous) view.rows.dropOldest();
        else if (view?.rows.isOverfull) own.abort('The query was stopped, because its result is too large for the page. Use WHERE, GROUP BY or quorate sql.');
        timer ??= setTimeout(draw, DRAW_MS);
      }
    } catch (error) {
      outcome = own.signal.aborted ? [own.signal.reason, 'warn'] : [[error.message, view && ' The result is incomplete.'], 'bad'];
    }
    clearTimeout(timer);
    if (running !== own) return;
    draw();
    live = null;
    enable(stopButton, false);
    status.say(...(outcome ?? []));
  }

  /** A continuous query costs a node time and memory, so it runs only while it is seen. */
  function follow(visible) {
    if (!live) return;
    if (visible && !running) execute(live);
    if (visible) return;
    running?.abort();
    running = null;
  }

  const listing = new Listing(definitions(run), 'Definitions');
  const element = h(
    'div',
    { class: 'data-split sql' },
    h(
      'section',
      { class: 'panel stack', 'aria-label': 'SQL', 'data-part': 'sql' },
      h('h3', {}, 'SQL'),
      input,
      h(
        'div',
        { class: 'row' },
        button('execute', 'Run', run, 'primary'),
        stopButton,
        h(
          'span',
          { class: 'muted grow' },
          h('kbd', {}, 'Ctrl'),
          ' ',
          h('kbd', {}, 'Enter'),
          ' runs one statement that only reads. A time and a number make a chart; ',
          h('code', {}, 'EMIT CHANGES'),
          ' keeps it live.',
        ),
      ),
      status,
      notes,
      result,
    ),
    listing.element,
  );
  return { element, open: () => [listing], follow };
}
