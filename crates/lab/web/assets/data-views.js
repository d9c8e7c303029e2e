// What the Data tab reads, and the rows that it makes of the responses.
//
// A source has `columns` and `read(call, subject, cursor, parameters)`. The subject is the filter of a
// list, or the name of the opened item as bytes; the parameters are those of the address. It returns
// `{rows, next, note, summary}`, where `next` is the cursor of the next page, a text or a number, and
// optionally its own `empty` and the `pause` before a refresh. A row with a `name` can be opened: the
// source's `detail` then shows it, followed by `detail.also`. Proto3 JSON omits zeros and empty lists.

import { changeButton, confirmChange } from './change.js';
import { documents } from './documents.js';
import { h } from './dom.js';
import { groups, kafkaGroups } from './groups.js';
import { keys } from './keys.js';
import { PAGE, aside, link, named, numeric, slice } from './listing.js';
import { members, queries, sessions } from './operations.js';
import { sagas } from './sagas.js';
import { shards } from './shards.js';
import { events, streams, topics } from './streams.js';
import { transactions } from './transactions.js';
import { decode, time, word } from './values.js';
import { badge, count } from './widgets.js';

/** The rows of a page for which each row needs a call. */
const SHORT_PAGE = 10;

/** How many instances of a service are counted by their health. */
const COUNTED_INSTANCES = 200;

const ELECTION = 'election/';
const RESOLVE = 'discovery.v1.DiscoveryService/Resolve';

const pairs = (map = {}) =>
  Object.entries(map)
    .map((pair) => pair.join('='))
    .sort();

const owner = (party) => party.owner || h('span', { class: 'muted' }, 'unnamed');
const mode = (party) => (party.permits ? `1 of ${count(party.permits, 'permit')}` : party.shared ? 'shared' : 'exclusive');

/** A holder or a waiter. */
const claim = (party) => [owner(party), aside(mode(party), party.ttl && `TTL ${party.ttl}`, party.sessionId > 0 && `session ${party.sessionId}`, party.value)];

/** The prefixes of the locks that have views of their own. */
const OTHER_LOCKS = [ELECTION, 'shard/'];

/** The first locks after the name `pageToken`. The locks of each other view cost one call, however many they are. */
async function plainLocks(call, prefix, pageToken) {
  const found = [];
  for (;;) {
    const { locks = [], nextPageToken, revision = 0 } = await call('lock.v1.LockService/List', { prefix, pageToken, pageSize: PAGE + 1 });
    const otherOf = (name = '') => OTHER_LOCKS.find((other) => name.startsWith(other));
    found.push(...locks.filter(({ name }) => !otherOf(name)));
    // A token is the last name of its page, in each release.
    const end = otherOf(nextPageToken) && `${otherOf(nextPageToken)}\u{10ffff}`;
    if (found.length > PAGE) return { locks: found.slice(0, PAGE), nextPageToken: found[PAGE - 1].name, revision };
    if (!nextPageToken || (end && nextPageToken.startsWith(end))) return { locks: found, nextPageToken, revision };
    pageToken = end ?? nextPageToken;
  }
}

const locks = {
  title: 'Locks',
  empty: ['No lock is held. Run this in two terminals to see a queue:', 'quorate lock acquire demo -- sleep 60'],
  columns: ['Lock', 'Holder', numeric('Token'), numeric('Waiting')],
  async read(call, prefix, pageToken) {
    const { locks, nextPageToken, revision } = await plainLocks(call, prefix, pageToken);
    const rows = locks.map(({ name, holder, grantCount, waiterCount = 0 }) => {
      const holders = holder ? [owner(holder), aside(grantCount > 1 && `and ${grantCount - 1} more`)] : badge('lock delay', 'warn');
      return named(name, holders, holder?.fencingToken, waiterCount);
    });
    const empty = prefix && !nextPageToken ? [`No name begins with “${prefix}”, unless it is an election's or a shard's.`] : undefined;
    return { rows, empty, next: nextPageToken, note: `Without those of elections and shards. At coordination revision ${revision}` };
  },
  detail: {
    title: 'Holders and queue of',
    hint: 'Choose a lock to see its holders and its queue.',
    empty: ['This lock is free.'],
    columns: ['State', 'Owner', numeric('Token'), 'Since'],
    async read(call, name, cursor) {
      const [holds, holding, waiting] = name.startsWith(ELECTION) ? ['leads', 'leader', 'candidate'] : ['holds', 'holder', 'waiter'];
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
    read: (call, name, cursor) => locks.detail.read(call, ELECTION + name, cursor),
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
    columns: ['Instance', 'Health', numeric('Weight'), 'Registered', { title: 'Actions', change: true }],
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

/** The lists, by their names in the address. */
export const VIEWS = {
  events,
  topics,
  'kafka-groups': kafkaGroups,
  keys,
  locks,
  elections,
  sessions,
  services,
  maintenance,
  shards,
  sagas,
  configuration: documents,
  streams,
  groups,
  transactions,
  queries,
  members,
};

/** The order of the links to them. */
export const NAV = {
  Values: ['keys', 'configuration'],
  Streaming: ['streams', 'events', 'topics', 'groups', 'kafka-groups', 'queries', 'sql'],
  Coordination: ['locks', 'elections', 'shards', 'sagas', 'transactions', 'sessions'],
  Discovery: ['services', 'maintenance', 'members'],
};
