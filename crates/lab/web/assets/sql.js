// The SQL view of the Data tab: a console for statements that only read, the sources and views, and
// the persistent queries. A statement runs only on request, never by a refresh.

import { rpc } from './api.js';
import { PAGE } from './data-views.js';
import { fill, h } from './dom.js';
import { Listing } from './listing.js';
import { encode, toAddress, word } from './values.js';
import { badge, button, count, sourceField, statusLine, table } from './widgets.js';

/** The most rows of a result that are drawn. */
const ROWS_MAX = 1000;

const queries = {
  empty: ['There are no persistent queries.'],
  columns: ['Query', 'State', 'Results'],
  async read(call, _, pageToken) {
    const { queries = [], nextPageToken } = await call('sql.v1.SqlService/ListQueries', { pageToken, pageSize: PAGE });
    const rows = queries.map(({ name, state, reason, nodeId, stream = '', progress }) => {
      const status = [badge(word(state), word(state) === 'running' ? 'good' : 'warn'), h('small', {}, reason || (nodeId > 0 && `on n${nodeId}`))];
      const results = [h('a', { href: `#data/streams/${toAddress(encode(stream))}` }, stream), h('small', {}, `from ${count(progress?.events, 'event')}`)];
      return { id: name, cells: [name, status, results] };
    });
    return { rows, next: nextPageToken };
  },
};

const definitions = (run) => ({
  empty: ['A source makes the events of a stream rows. Create one:', `quorate sql -e "CREATE SOURCE visits (n INT) FROM STREAM 'visits'"`],
  columns: ['Name and columns', 'Statement'],
  async read(call, _, pageToken) {
    const { definitions = [], nextPageToken } = await call('sql.v1.SqlService/ListDefinitions', { pageToken, pageSize: PAGE });
    const rows = definitions.map(({ name, kind, columns = [] }) => {
      const quoted = `\`${name.replaceAll('`', '``')}\``;
      const [label, sql] = word(kind) === 'query' ? ['Show', `SHOW CREATE QUERY ${quoted}`] : ['Select', `SELECT * FROM ${quoted} LIMIT 100`];
      const about = [h('strong', {}, name), ' ', badge(word(kind)), h('small', {}, columns.map((column) => `${column.name} ${column.type}`).join(', '))];
      return { id: name, cells: [about, button('select', [label, h('span', { class: 'sr-only' }, name)], () => run(sql), 'small')] };
    });
    return { rows, next: nextPageToken };
  },
});

/** The rows that remain after a list of changes, as JSON. */
function materialize(changes) {
  const rows = [];
  for (const { kind, json } of changes) {
    if (!/BEFORE|DELETE/.test(kind)) rows.push(json);
    else if (rows.includes(json)) rows.splice(rows.indexOf(json), 1);
  }
  return rows;
}

/** The cells of a row. Numbers are quoted first, so that a BIGINT or DECIMAL keeps all its digits. */
function cells(json, columns) {
  const row = JSON.parse(json.replace(/"(?:[^"\\]|\\.)*"|(-?\d[\d.eE+-]*)/g, (token, number) => (number ? `"${token}"` : token)));
  return columns.map(({ name }) => {
    const cell = row[name];
    if (cell == null) return h('span', { class: 'muted' }, 'NULL');
    return typeof cell === 'object' ? JSON.stringify(cell) : String(cell);
  });
}

/** The element and the summary for the response to a statement. */
function present({ messages = [], truncated }) {
  const header = messages.find((message) => message.header)?.header;
  if (!header) {
    const text = messages.map((message) => message.text ?? message.message).join('\n');
    return [text && h('pre', { class: 'scroll', tabindex: 0 }, text), 'Done.'];
  }
  const rows = materialize(messages.flatMap((message) => message.rows?.rows ?? []));
  const element = table('Result');
  element.draw(
    header.columns.map(({ name, type }) => ({ title: name, numeric: /^(\w*INT\b|INTEGER|DECIMAL|DOUBLE|FLOAT)/.test(type) })),
    rows.slice(0, ROWS_MAX).map((json, id) => ({ id, cells: cells(json, header.columns) })));
  const progress = messages.findLast((message) => message.progress)?.progress;
  const read = progress ? ` from ${count(progress.events, 'event')}, ${progress.late ?? 0} late, ${progress.skipped ?? 0} skipped` : '';
  return [element, [
    `${count(rows.length, 'row')}${read}.`,
    rows.length > ROWS_MAX && ` The first ${count(ROWS_MAX, 'row')} are shown.`,
    truncated && [' The query was stopped, so the result may be incomplete. Use ', h('code', {}, 'quorate sql'), ' for long and continuous queries.'],
  ]];
}

/** The view, in the shape that data.js expects. */
export function sqlView() {
  const input = sourceField({ rows: 5, 'aria-label': 'SQL statement', placeholder: 'SHOW SOURCES' }, run);
  const status = statusLine();
  const result = h('div', { class: 'sql-result' });
  let running;

  async function run(sql = input.value.trim() ? input.value : input.placeholder) {
    running?.abort();
    const { signal } = (running = new AbortController());
    input.value = sql;
    status.say('Running…');
    fill(result);
    try {
      const response = await rpc('quorate.sql.v1.SqlService/Execute', { sql }, signal);
      const [element, summary] = present(response);
      fill(result, element);
      status.say(summary, response.truncated ? 'warn' : '');
    } catch (error) {
      if (!signal.aborted) status.say(error.message, 'bad');
    }
  }

  const listings = [new Listing(definitions(run), 'Definitions'), new Listing(queries, 'Persistent queries')];
  const element = h('div', { class: 'data-split sql' },
    h('section', { class: 'panel stack', 'aria-label': 'SQL', 'data-part': 'sql' },
      h('h3', {}, 'SQL'),
      input,
      h('div', { class: 'row' }, button('execute', 'Run', run, 'primary'),
        h('span', { class: 'muted grow' }, h('kbd', {}, 'Ctrl'), ' ', h('kbd', {}, 'Enter'), ' runs one statement that only reads.')),
      status,
      result),
    h('div', { class: 'stack' }, listings.map((listing) => listing.element)));
  return { element, open: () => listings };
}
