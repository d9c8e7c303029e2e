// What the Data tab reads, and the rows that it makes of the responses.
//
// A source has `columns` and `read(call, subject, cursor)`. The subject is the filter of a list, or
// the name of the opened item as bytes. It returns `{rows, next, note, summary}`, where `next` is the
// cursor of the next page. A row with a `name` can be opened. Proto3 JSON omits zeros and empty lists.

import { changeButton, confirmChange } from './change.js';
import { documents } from './documents.js';
import { h } from './dom.js';
import { groups } from './groups.js';
import { PAGE, aside, link, named, numeric, slice } from './listing.js';
import { members, queries, sessions } from './operations.js';
import { shards } from './shards.js';
import { transactions } from './transactions.js';
import { decode, preview, printable, size, time, typed, value, word } from './values.js';
import { badge, count } from './widgets.js';

/** The rows of a page for which each row needs a call. */
const SHORT_PAGE = 10;

/** How many instances of a service are counted by their health. */
const COUNTED_INSTANCES = 200;

const RANGE = 'kv.v1.KvService/Range';
const ELECTION = 'election/';
const RESOLVE = 'discovery.v1.DiscoveryService/Resolve';

const pairs = (map = {}) =>
  Object.entries(map)
    .map((pair) => pair.join('='))
    .sort();

/** The first key after all keys with this prefix; a zero byte means that there is none. */
function prefixEnd(prefix) {
  const stem = prefix.replace(/\xff+$/, '');
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : '\0';
}

const keys = {
  title: 'Keys',
  empty: ['There are no keys. Write one:', 'quorate kv put greeting hello'],
  columns: ['Key', 'Value', numeric('Version'), numeric('Revision')],
  async read(call, filter, cursor) {
    const prefix = typed(filter);
    const range = { key: cursor ?? btoa(prefix || '\0'), rangeEnd: btoa(prefixEnd(prefix)), limit: PAGE };
    const { kvs = [], nextKey, revision = 0 } = await call(RANGE, range);
    const rows = kvs.map((kv) => ({ name: atob(kv.key), cells: [preview(kv.value), kv.version, kv.modRevision] }));
    return { rows, next: nextKey, note: `At revision ${revision}` };
  },
  detail: {
    title: 'History of',
    hint: 'Choose a key to see its history.',
    empty: ['This key does not exist.'],
    columns: [numeric('Version'), numeric('Revision'), 'Value'],
    // Each version is read at the revision before its successor. A watch would have to pass over the
    // changes of all other keys.
    async read(call, key, cursor) {
      const rows = [];
      let revision = cursor;
      while (rows.length < SHORT_PAGE) {
        const answer = await call(RANGE, { key: btoa(key), revision }).catch((error) => {
          if (error.reason !== 'COMPACTED') throw error;
        });
        if (!answer) return { rows, note: 'Older versions were compacted' };
        const [kv] = answer.kvs ?? [];
        if (!kv) return { rows };
        const content = [
          value(kv.value, `revision-${kv.modRevision}`),
          aside(kv.sessionId > 0 && `session ${kv.sessionId}`, kv.leaseId && `lease ${BigInt(kv.leaseId).toString(16)}`),
        ];
        rows.push({ id: kv.modRevision, cells: [kv.version, kv.modRevision, content] });
        if (kv.modRevision === kv.createRevision) return { rows, note: `Created at revision ${kv.createRevision}` };
        revision = String(BigInt(kv.modRevision) - 1n);
      }
      return { rows, next: revision, note: 'Newest first' };
    },
  },
};

const owner = (party) => party.owner || h('span', { class: 'muted' }, 'unnamed');
const mode = (party) => (party.permits ? `1 of ${count(party.permits, 'permit')}` : party.shared ? 'shared' : 'exclusive');

/** A holder or a waiter. */
const claim = (party) => [owner(party), aside(mode(party), party.ttl && `TTL ${party.ttl}`, party.sessionId > 0 && `session ${party.sessionId}`, party.value)];

const locks = {
  title: 'Locks',
  empty: ['No lock is held. Run this in two terminals to see a queue:', 'quorate lock acquire demo -- sleep 60'],
  columns: ['Lock', 'Holder', numeric('Token'), numeric('Waiting')],
  async read(call, prefix, pageToken) {
    const { locks = [], nextPageToken, revision = 0 } = await call('lock.v1.LockService/List', { prefix, pageToken, pageSize: PAGE });
    const rows = locks.map(({ name, holder, grantCount, waiterCount = 0 }) => {
      const holders = holder ? [owner(holder), aside(grantCount > 1 && `and ${grantCount - 1} more`)] : badge('lock delay', 'warn');
      return named(name, holders, holder?.fencingToken, waiterCount);
    });
    return { rows, next: nextPageToken, note: `At coordination revision ${revision}` };
  },
  detail: {
    title: 'Holders and queue of',
    hint: 'Choose a lock to see its holders and its queue.',
    empty: ['This lock is free.'],
    columns: ['State', 'Owner', numeric('Token'), 'Since'],
    async read(call, name, cursor, [holds, holding, waiting] = ['holds', 'holder', 'waiter']) {
      const { lock = {} } = await call('lock.v1.LockService/Describe', { name: decode(name) });
      const { holder = [], otherHolders = [], delayed = [], waiters = [], waiterCount } = lock;
      const holders = [holder, otherHolders].flat();
      const rows = [
        ...holders.map((one) => [badge(holds, 'good'), claim(one), one.fencingToken, time(one.acquireTime)]),
        ...delayed.map((one) => [badge('lock delay', 'warn'), [owner(one), h('small', {}, 'until ', time(one.endTime))], h('s', {}, one.fencingToken), null]),
        ...waiters.map((one) => [badge(`waits #${one.position}`), claim(one), null, time(one.enqueueTime)]),
      ].map((cells, id) => ({ id, cells }));
      return { ...slice(rows, cursor), note: `${count(holders.length, holding)}, ${count(waiterCount, waiting)}` };
    },
  },
};

const elections = {
  title: 'Elections',
  empty: ['No election has a leader or a candidate. Run this in two terminals:', 'quorate elect scheduler --value here -- sleep 60'],
  columns: ['Election', 'Leader', 'Value', numeric('Token'), numeric('Waiting')],
  async read(call, prefix, pageToken) {
    const { locks = [], nextPageToken } = await call('lock.v1.LockService/List', { prefix: ELECTION + prefix, pageToken, pageSize: PAGE });
    const rows = locks.map(({ name, holder, waiterCount = 0 }) =>
      named(name.slice(ELECTION.length), holder ? owner(holder) : badge('no leader', 'warn'), holder?.value, holder?.fencingToken, waiterCount),
    );
    return { rows, next: nextPageToken };
  },
  detail: {
    title: 'Leader and candidates of',
    hint: 'Choose an election to see its leader and its candidates.',
    empty: ['This election has no leader and no candidates.'],
    columns: locks.detail.columns,
    read: (call, name, cursor) => locks.detail.read(call, ELECTION + name, cursor, ['leads', 'leader', 'candidate']),
  },
};

const TONES = { critical: 'bad', warning: 'warn', draining: '', maintenance: '', passing: 'good' };

/** How many instances of a service have which health. */
async function health(call, service) {
  const { instances = [], nextPageToken } = await call(RESOLVE, { service, pageSize: COUNTED_INSTANCES });
  const badges = Object.entries(TONES).map(([state, tone]) => {
    const { length } = instances.filter((instance) => word(instance.health) === state);
    return length > 0 && [badge(`${length} ${state}`, tone), ' '];
  });
  return [badges, aside(nextPageToken && `of the first ${instances.length}`)];
}

/** The button that sets or ends the maintenance of an instance. Only the nodes change their own. */
function maintenanceButton({ service, instanceId, address }, ends) {
  if (service === 'quorate') return null;
  const verb = ends ? 'End maintenance' : 'Set maintenance';
  const effect = ends
    ? 'gets calls again while it is healthy.'
    : 'gets no calls until the maintenance ends, even if it registers again or no other instance is left.';
  const ask = () =>
    confirmChange({
      title: `${verb} of ${address}?`,
      content: h('p', {}, 'The instance ', h('b', {}, instanceId), ' of ', h('b', {}, service), ` ${effect}`),
      verb,
      kind: 'service',
      name: service,
      method: 'discovery.v1.DiscoveryService/SetInstanceState',
      request: () => ({ service, instanceId, state: `INSTANCE_STATE_${ends ? 'SERVING' : 'MAINTENANCE'}` }),
      done: () => (ends ? 'The maintenance has ended.' : 'The instance is in maintenance.'),
    });
  return h('div', { class: 'actions' }, changeButton(ends ? 'resume' : 'maintain', `${verb}…`, `of ${address}`, ask));
}

const services = {
  title: 'Services',
  empty: ['No service is registered. Register an instance:', 'quorate service register web --address 127.0.0.1:9000'],
  columns: ['Service', 'Health', numeric('Instances')],
  async read(call, prefix, cursor) {
    const { services = [] } = await call('discovery.v1.DiscoveryService/ListServices', {});
    const matching = services.filter(({ name }) => name.startsWith(prefix));
    const { rows: shown, next } = slice(matching, cursor, SHORT_PAGE);
    const rows = [];
    // One at a time, because a browser has only six connections to a server.
    for (const { name, instanceCount } of shown) rows.push(named(name, await health(call, name), instanceCount));
    return { rows, next, note: count(matching.length, 'service') };
  },
  detail: {
    title: 'Instances of',
    hint: 'Choose a service to see its instances.',
    empty: ['This service has no instances.'],
    columns: ['Instance', 'Health', numeric('Weight'), 'Since', { title: 'Actions', change: true }],
    async read(call, name, pageToken) {
      const { instances = [], nextPageToken } = await call(RESOLVE, { service: decode(name), pageToken, pageSize: PAGE });
      const rows = instances.map(({ instanceId: id, zone, version, ttl, probe, ...one }) => {
        const facts = aside(`id ${id}`, zone && `zone ${zone}`, version && `version ${version}`, parseFloat(ttl) && `TTL ${ttl}`, pairs(one.metadata));
        const checks = aside(one.healthDetail, probe && `${word(probe.kind)} probe every ${probe.interval}`);
        const state = word(one.health);
        return {
          id,
          cells: [
            [h('span', { class: 'mono' }, one.address), facts],
            [badge(state, TONES[state]), checks],
            one.weight,
            time(one.registerTime),
            maintenanceButton({ instanceId: id, ...one }, word(one.state) === 'maintenance'),
          ],
        };
      });
      return { rows, next: nextPageToken };
    },
  },
};

/** An operator's maintenance outlasts its instance, so it has a list of its own. */
const maintenance = {
  title: 'Maintenance',
  filter: false,
  empty: ['No operator has put an instance into maintenance.'],
  columns: ['Service', 'Instance', 'State', 'Since', { title: 'Actions', change: true }],
  async read(call, _, pageToken) {
    const { entries = [], nextPageToken } = await call('discovery.v1.DiscoveryService/ListMaintenance', { pageToken, pageSize: PAGE });
    const rows = entries.map((one) => ({
      id: JSON.stringify([one.service, one.instanceId]),
      cells: [
        link('services', one.service),
        [h('span', { class: 'mono' }, one.address), aside(`id ${one.instanceId}`)],
        one.registered ? badge('registered') : badge('not registered', 'warn'),
        time(one.startTime),
        maintenanceButton(one, true),
      ],
    }));
    return { rows, next: nextPageToken };
  },
};

function eventRow({ version, position, type, data, key, tags = [], headers = [], ...event }) {
  const labels = aside(
    key && `key ${printable(atob(key))}`,
    tags.map((tag) => `#${tag}`),
    pairs(event.metadata),
    headers.map((header) => `${header.name}: ${printable(atob(header.value ?? ''))}`),
  );
  const content = [h('div', {}, h('strong', { title: `id ${event.id}` }, type)), data != null && value(data, `event-${position}`), labels];
  const recorded = event.eventTime && h('div', {}, aside(`recorded ${time(event.recordTime).textContent}`));
  return { id: version, cells: [version, content, [time(event.eventTime ?? event.recordTime), recorded, aside(`position ${position}`)]] };
}

const streams = {
  title: 'Streams',
  empty: ['There are no streams. Append an event:', `echo '{"type":"Visited","data":{"n":1}}' | quorate events append visits`],
  columns: ['Stream', numeric('Events'), numeric('Version'), numeric('Size')],
  async read(call, prefix, pageToken) {
    const { streams = [], nextPageToken, lastPosition = 0 } = await call('event.v1.EventService/ListStreams', { prefix, pageToken, pageSize: PAGE });
    const rows = streams.map(({ name, version = 0, firstVersion = 1, bytes }) =>
      named(name, String(BigInt(version) + 1n - BigInt(firstVersion)), version, size(bytes)),
    );
    return { rows, next: nextPageToken, note: `At position ${lastPosition}` };
  },
  detail: {
    title: 'Events of',
    hint: 'Choose a stream to see its events.',
    empty: ['This stream retains no events.'],
    columns: [numeric('Version'), 'Event', 'Time'],
    async read(call, name, from) {
      const request = { stream: decode(name), from, backwards: true, limit: PAGE + 1 };
      const { messages = [], truncated } = await call('event.v1.EventService/Read', request);
      const events = messages.flatMap((message) => message.events ?? []);
      const rows = events.slice(0, PAGE).map(eventRow);
      const last = BigInt(rows.at(-1)?.id ?? 0);
      return { rows, next: (truncated || events.length > PAGE) && last > 1n && String(last - 1n), note: 'Newest first' };
    },
  },
};

/** The lists, by their names in the address. */
export const VIEWS = { keys, locks, elections, sessions, services, maintenance, shards, documents, streams, groups, transactions, queries, members };
