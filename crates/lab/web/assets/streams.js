// The views of streams, of the events of one or all of them, and of Kafka's topics.
//
// A page of events stays as it is while it is read. Live, it asks for what is newer than its last
// read, so it needs no connection of its own, and a busy stream costs no more than one page.

import { address, changed, go, here } from './address.js';
import { h } from './dom.js';
import { PAGE, aside, facts, link, named, numeric, slice } from './listing.js';
import { decode, encode, escaped, printable, size, time, typed, value } from './values.js';
import { badge, button, count, field, form } from './widgets.js';

const SERVICE = 'event.v1.EventService';

/** A live page keeps so many events, and so many characters of their data. It asks this often, in milliseconds. */
const LIVE_EVENTS = 100;
const LIVE_SIZE = 4 << 20;
const LIVE_MS = 400;

/** The most characters of a key or a header that a row shows. */
const LABEL = 120;

/** The parameters that name where a page begins. */
const NO_START = { from: null, time: null, at: null };

const cut = (text) => (text.length > LABEL ? `${text.slice(0, LABEL)}…` : text);
const unit = (stream) => (stream ? 'version' : 'position');

/** A link that filters by a type, a key or a tag. */
const filterLink = (name, wanted, label, style = 'chip') =>
  h('a', { class: style, href: changed({ ...NO_START, live: null, rows: null, [name]: wanted }), title: `Show only this ${name}` }, cut(label));

function eventRow({ version, position, type, data, key, tags = [], headers = [], metadata = {}, ...event }, stream, { base }) {
  const place = stream ? version : position;
  const labels = [
    event.redacted && badge('redacted', 'warn'),
    key != null && (key ? filterLink('key', escaped(atob(key)), `key ${printable(atob(key))}`) : badge('empty key')),
    tags.map((tag) => filterLink('tag', quoted(tag), `#${tag}`)),
  ];
  const about = aside(
    Object.entries(metadata)
      .map((pair) => cut(pair.join('=')))
      .sort(),
    headers.map((header) => cut(`${header.name}: ${printable(atob(header.value ?? ''))}`)),
  );
  const origin =
    !stream && h('small', {}, h('a', { class: 'mono', href: address('streams', encode(event.stream), { from: version }) }, `${event.stream} @ ${version}`));
  const head = h('div', { class: 'event-head' }, filterLink('type', quoted(type), type, 'event-type'), labels, origin);
  const offset = stream && /^\d+$/.test(base) && BigInt(version) >= BigInt(base) && `offset ${BigInt(version) - BigInt(base)}`;
  const times = [
    time(event.eventTime ?? event.recordTime),
    event.eventTime && aside(`recorded ${time(event.recordTime).textContent}`),
    aside(offset || (stream && `position ${position}`)),
  ];
  const own = h('a', { href: changed({ ...NO_START, from: place, live: null, rows: null }), title: `id ${event.id}` }, place);
  return { id: place, cells: [own, [head, data != null && value(data, `event-${position}`), about], times] };
}

/** Types and tags are separated by commas; `\,` is a comma in one of them. */
const quoted = (label) => label.replace(/[\\,]|^\s|\s$/g, '\\$&');
const labels = (text = '') => (text.match(/(?:\\.|[^,\s])(?:\s*(?:\\.|[^,\s]))*/gs) ?? []).map((label) => label.replace(/\\(.)/gs, '$1'));

/** The fields of a ReadRequest that select events. */
function selection(stream, { type, tag, key, streams }) {
  const filter = { types: labels(type), tags: labels(tag), streamPrefix: stream ? '' : streams };
  return { stream, key: key ? btoa(typed(key)) : undefined, filters: filter.types.length || filter.tags.length || filter.streamPrefix ? [filter] : [] };
}

/** The value of a field for a local time. */
const localTime = (stamp) => (Number.isNaN(Date.parse(stamp)) ? '' : new Date(stamp).toLocaleString('sv').replace(' ', 'T'));

/** The form above the events. It shows the parameters of the address, and changes them. */
function tools(listing) {
  const { subject } = listing;
  const input = (name, placeholder, more) => h('input', { name, placeholder, spellcheck: 'false', autocapitalize: 'off', ...more });
  const select = (name, label, usual, value, other) =>
    h('select', { name, 'aria-label': label, onchange: () => element.requestSubmit() }, h('option', { value: '' }, usual), h('option', { value }, other));
  // A search begins at a number or at a time.
  const clears = (other) => () => (element.elements[other].value = '');
  const apply = () => {
    const values = Object.fromEntries(new FormData(element));
    const keepsLive = !values.from && !values.time && !values.order && here().parameters.live;
    const target = changed({ ...values, time: values.time && new Date(values.time).toISOString(), at: null, live: keepsLive });
    if (target === location.hash) dispatchEvent(new Event('data-changed'));
    go(target);
  };
  // A pause keeps the events that are shown.
  const toggle = () =>
    go(changed(here().parameters.live ? { live: null, from: listing.page?.newest, rows: LIVE_EVENTS } : { ...NO_START, order: null, rows: null, live: true }));
  const live = button('live', 'Live', toggle, 'live');
  const reset = h('a', { class: 'button', 'data-action': 'clear' }, 'Clear');
  const element = form(
    { class: 'event-tools', role: 'search', 'aria-label': 'Events' },
    apply,
    h(
      'div',
      { class: 'event-fields' },
      !subject && field('Streams', input('streams', 'prefix')),
      field('Type', input('type', 'any of: A, B')),
      field('Key', input('key', 'exactly')),
      field('Tag', input('tag', 'all of: a, b')),
      field(`From ${unit(subject)}`, input('from', '', { inputmode: 'numeric', pattern: '\\d{1,19}', oninput: clears('time') })),
      field('From time', input('time', '', { type: 'datetime-local', step: 1, max: '9999-12-31T23:59:59', oninput: clears('from') })),
    ),
    h(
      'div',
      { class: 'row' },
      h('button', { class: 'primary', 'data-action': 'search' }, 'Search'),
      reset,
      live,
      h('span', { class: 'grow' }),
      select('order', 'Order', 'Newest first', 'oldest', 'Oldest first'),
      select('rows', 'Rows', `${PAGE} rows`, LIVE_EVENTS, `${LIVE_EVENTS} rows`),
    ),
  );
  let shown = {};
  element.show = (parameters) => {
    for (const control of element.querySelectorAll('[name]')) {
      const wanted = parameters[control.name] ?? '';
      // What was typed stays unless the address has changed this field.
      if (wanted !== (shown[control.name] ?? '')) control.value = control.name === 'time' ? localTime(wanted) : wanted;
    }
    shown = parameters;
    live.ariaPressed = Boolean(parameters.live);
    element.elements.rows.hidden = Boolean(parameters.live);
    reset.href = changed({ ...NO_START, type: null, key: null, tag: null, streams: null });
    reset.hidden = !['type', 'key', 'tag', 'streams', 'from', 'time'].some((name) => parameters[name]);
    reset.onclick = () => element.reset();
  };
  return element;
}

function limitsOf({ maxAge, maxCount, maxBytes, compact } = {}) {
  const limits = [maxAge, maxCount > 0 && count(maxCount, 'event'), maxBytes > 0 && size(maxBytes), compact && 'compacted'];
  return limits.filter(Boolean).join(', ') || 'unlimited';
}

/** The first and the last version or position, and the facts of a stream. */
async function bounds(call, stream) {
  if (!stream) return { first: '1', last: (await call(`${SERVICE}/ListStreams`, { prefix: '$', pageSize: 1 })).lastPosition ?? '0' };
  const { firstVersion: first = '1', version: last = '0', bytes, limits, deleted } = (await call(`${SERVICE}/DescribeStream`, { stream })).stream;
  const isEmpty = deleted || BigInt(first) > BigInt(last);
  const summary = facts({
    Versions: deleted ? badge('deleted', 'warn') : isEmpty ? 'none' : `${first} to ${last}`,
    Size: size(bytes),
    Retention: limitsOf(limits),
  });
  return { first, last, isEmpty, summary };
}

/** The newest events: those since the last read, and then those that it had. */
async function follow(call, request, { first, last }, previous) {
  // After a restore or an erasure, the same numbers belong to other events.
  const known = previous?.events && BigInt(previous.newest) <= BigInt(last) ? previous : { newest: '0', events: [] };
  const found = known.newest === last ? {} : await call('/api/search', { ...request, backwards: true, from: last, after: known.newest, limit: LIVE_EVENTS });
  const place = (event) => (request.stream ? event.version : event.position);
  const all = [...(found.events ?? []), ...(found.next ? [] : known.events)].filter((event) => BigInt(place(event)) >= BigInt(first));
  let length = 0;
  const events = all.filter((event, at) => at < LIVE_EVENTS && (length += event.data?.length ?? 0) < LIVE_SIZE);
  return { events, next: all.length > events.length ? place(all[events.length]) : (found.next ?? known.next) };
}

async function search(call, request, cursor, { from, time, order, rows }) {
  const backwards = order !== 'oldest';
  // A time names a whole second.
  const start = time && new Date(Date.parse(time) + (backwards && Date.parse(time) % 1000 === 0 ? 999 : 0));
  if (start && Number.isNaN(start.getTime())) throw new Error(`“${time}” is not a time such as 2030-01-31T09:00:00Z.`);
  return call('/api/search', { ...request, backwards, from: cursor ?? from, fromTime: cursor || from ? undefined : start?.toISOString(), limit: rows || PAGE });
}

/** The events of the stream `subject`, or of all streams. */
async function readEvents(call, subject, cursor, parameters, previous) {
  const stream = decode(subject);
  const { live, order } = parameters;
  const extent = await bounds(call, stream);
  const { first, last, summary } = extent;
  if (live && previous?.newest === last && previous.first === first) return previous;
  const request = selection(stream, parameters);
  const start = cursor ?? parameters.from;
  const isRemoved = !live && /^[1-9]\d*$/.test(start) && BigInt(start) < BigInt(first);
  let found = {};
  if (!extent.isEmpty && !isRemoved) found = await (live ? follow(call, request, extent, previous) : search(call, request, cursor, parameters));
  const { events = [], next } = found;
  const isFiltered = request.key || request.filters.length > 0;
  let empty = stream ? 'This stream retains no events.' : 'There are no events.';
  if (isRemoved) empty = `Version ${start} was removed. The stream begins with version ${first}.`;
  else if (next) empty = `No event matches so far. Next continues the search at ${unit(stream)} ${next}.`;
  else if (live) empty = 'Waiting for events…';
  else if (start || parameters.time) empty = `No ${isFiltered ? 'matching ' : ''}event is ${order ? 'at or after' : 'at or before'} this point.`;
  else if (isFiltered) empty = 'No event matches.';
  const isShort = next && events.length < (live ? LIVE_EVENTS : parameters.rows || PAGE);
  const note = [live ? 'Live, newest first' : order ? 'Oldest first' : 'Newest first', isShort && `read as far as ${unit(stream)} ${next}`]
    .filter(Boolean)
    .join('; ');
  const rows = events.map((event) => eventRow(event, stream, parameters));
  const pause = live ? LIVE_MS : rows.length || isFiltered ? Infinity : undefined;
  return { rows, next, summary, note, empty: [empty], pause, events, first, newest: last };
}

const eventsSource = { tools, read: readEvents, style: 'events', cursor: 'at', turning: { live: null } };

export const events = { ...eventsSource, title: 'Events', filter: false, columns: [numeric('Position'), 'Event', 'Time'] };

export const streams = {
  title: 'Streams',
  style: 'slim',
  empty: ['There are no streams. Append an event:', `echo '{"type":"Visited","data":{"n":1}}' | quorate events append visits`],
  columns: ['Stream', numeric('Events'), numeric('Version'), numeric('Size')],
  async read(call, prefix, pageToken) {
    const { streams = [], nextPageToken, lastPosition = 0 } = await call(`${SERVICE}/ListStreams`, { prefix, pageToken, pageSize: PAGE });
    const rows = streams.map(({ name, version = 0, firstVersion = 1, bytes, limits }) =>
      // Compaction leaves gaps.
      named(name, `${limits?.compact ? '≤\u00a0' : ''}${BigInt(version) + 1n - BigInt(firstVersion)}`, version, size(bytes)),
    );
    return { rows, next: nextPageToken, note: `At position ${lastPosition}` };
  },
  detail: { ...eventsSource, title: 'Events of', hint: 'Choose a stream to search or follow its events.', columns: [numeric('Version'), 'Event', 'Time'] },
};

export const topics = {
  title: 'Topics',
  empty: ["No client of Kafka's protocol has created a topic. Such a client can also read each stream as a topic with one partition."],
  columns: ['Topic', numeric('Partitions'), numeric('Size')],
  async read(call, prefix, pageToken) {
    const { topics = [], nextPageToken } = await call(`${SERVICE}/ListTopics`, { prefix, pageToken, pageSize: PAGE });
    return { rows: topics.map(({ name, partitionCount, bytes }) => named(name, partitionCount, size(bytes))), next: nextPageToken };
  },
  detail: {
    title: 'Topic',
    hint: 'Choose a topic to see its partitions.',
    empty: ['This topic was not created, or it was deleted.'],
    columns: [numeric('Partition'), 'Stream', numeric('First offset'), numeric('End offset'), numeric('Size')],
    async read(call, subject, cursor) {
      const name = decode(subject);
      // A name comes before all others that begin with it.
      const { topics: [topic] = [] } = await call(`${SERVICE}/ListTopics`, { prefix: name, pageSize: 1, withPartitions: true });
      if (topic?.name !== name) return { rows: [], summary: h('p', {}, 'Clients read the stream ', link('streams', name), ' in its place, if that exists.') };
      const { partitionCount, firstStream, bytes } = topic;
      // An older node returns no offsets.
      const all = topic.partitions ?? Array.from({ length: partitionCount }, (_, partition) => ({ partition }));
      const { rows: shown, next } = slice(all, cursor);
      const rows = shown.map(({ partition = 0, startOffset = 0, endOffset = 0, baseVersion: base, bytes }) => {
        const stream = partition ? `${name}:${partition}` : firstStream;
        const records = h('a', { class: 'mono', href: address('streams', encode(stream), { base }) }, stream);
        return { id: partition, cells: [partition, records, base && startOffset, base && endOffset, base && size(bytes)] };
      });
      const offsets = topic.partitions?.reduce((sum, { startOffset = 0, endOffset = 0 }) => sum + BigInt(endOffset) - BigInt(startOffset), 0n);
      const together = firstStream !== name && h('a', { href: address('events', '', { streams: `${name}:` }) }, 'of all partitions');
      const summary = facts({ Partitions: partitionCount, 'Retained offsets': offsets?.toLocaleString('en'), Size: size(bytes), Records: together || null });
      return { rows, next, summary, note: 'Choose a stream to see its records' };
    },
  },
};
