// The views of sessions, persistent queries and members.

import { h } from './dom.js';
import { PAGE, aside, facts, link, named, numeric, slice } from './listing.js';
import { resumeQuery } from './mend.js';
import { TONES, addressOf, nodeBadges, readProblems, roleBadge } from './problems.js';
import { decode, size, time, word, words } from './values.js';
import { badge, count } from './widgets.js';

/** Nodes stop counting the objects of a session here. */
const COUNTED_MAX = 10_000;

const counted = (number = 0) => (number >= COUNTED_MAX ? `${number}+` : number);
const lease = ({ leaseId }) => leaseId && `lease ${BigInt(leaseId).toString(16)}`;

export const sessions = {
  title: 'Sessions',
  filter: false,
  empty: ['No session is open. A lock opens one:', 'quorate lock acquire demo -- sleep 60'],
  columns: ['Session', 'Owner', numeric('TTL'), numeric('Locks'), numeric('Waits'), numeric('Instances'), numeric('Keys')],
  async read(call, _, pageToken) {
    const { sessions = [], nextPageToken } = await call('session.v1.SessionService/List', { pageToken, pageSize: PAGE });
    const rows = sessions.map((one) => {
      const owner = [one.owner || h('span', { class: 'muted' }, 'unnamed'), aside(lease(one) ?? word(one.purpose), one.user && `user ${one.user}`)];
      return named(one.sessionId, owner, one.ttl, ...[one.lockCount, one.waitCount, one.instanceCount, one.keyCount].map((number) => counted(number)));
    });
    return { rows, next: nextPageToken };
  },
  detail: {
    title: 'Session',
    hint: 'Choose a session to see what ends with it.',
    empty: ['Nothing is bound to this session.'],
    columns: ['Kind', 'Name'],
    async read(call, id, cursor) {
      const { session, locks = [], waits = [], instances = [], keys = [] } = await call('session.v1.SessionService/Describe', { sessionId: decode(id) });
      const rows = [
        ...locks.map((name) => ['holds the lock', link('locks', name)]),
        ...waits.map((name) => ['waits for the lock', link('locks', name)]),
        ...instances.map(({ service, instanceId }) => ['instance', [link('services', service), aside(`id ${instanceId}`)]]),
        ...keys.map((key) => ['key', link('keys', null, atob(key))]),
      ].map((cells, id) => ({ id, cells }));
      const total = [session.lockCount, session.waitCount, session.instanceCount, session.keyCount].reduce((sum, number = 0) => sum + Number(number), 0);
      const summary = facts({ Owner: session.owner, User: session.user, Purpose: lease(session) ?? word(session.purpose), TTL: session.ttl });
      const note = total > rows.length ? `The node lists only ${rows.length} of at least ${count(total, 'object')}` : count(total, 'object');
      return { ...slice(rows, cursor), summary, note };
    },
  },
};

export const queries = {
  title: 'Queries',
  empty: ['There are no persistent queries. Create one:', `quorate sql -e "CREATE QUERY copy AS INSERT INTO STREAM 'copy' SELECT * FROM visits"`],
  columns: [
    'Persistent query',
    'State',
    'Results',
    numeric('Position'),
    numeric('Events'),
    numeric('Late'),
    numeric('Skipped'),
    numeric('Memory'),
    'Committed',
    { title: 'Actions', change: true },
  ],
  async read(call, prefix, pageToken) {
    // The nodes have no filter, so a search takes their largest page.
    const { queries = [], nextPageToken, lastPosition = 0 } = await call('sql.v1.SqlService/ListQueries', { pageToken, pageSize: prefix ? 0 : PAGE });
    const matching = queries.filter(({ name }) => name.startsWith(prefix));
    const rows = matching.map(({ name, state, reason, nodeId, stream = '', lateStream, progress = {}, commitTime }) => {
      const { position = 0, events = 0, late = 0, skipped = 0, stateBytes, watermark } = progress;
      const status = [badge(word(state), word(state) === 'running' ? 'good' : 'warn'), aside(nodeId && `on n${nodeId}`, reason)];
      const results = [link('streams', stream), lateStream && h('small', {}, 'late events: ', link('streams', lateStream))];
      const committed = [time(commitTime), watermark && h('small', {}, 'watermark ', time(watermark))];
      const action = h('div', { class: 'actions' }, word(state) === 'paused' && resumeQuery(name, reason));
      return { id: name, cells: [h('strong', {}, name), status, results, position, events, late, skipped, size(stateBytes), committed, action] };
    });
    return { rows, next: nextPageToken, note: `As of each query's last commit. The last event of all streams has position ${lastPosition}.` };
  },
};

export const members = {
  title: 'Members',
  filter: false,
  empty: ['The cluster has not formed yet.'],
  columns: ['Node', 'Membership', 'Role', 'Addresses', 'Problems', numeric('Applied'), numeric('State'), numeric('Free disk'), 'Version'],
  async read(call) {
    const { members = [] } = await call('cluster.v1.ClusterService/ListMembers', {});
    const answer = await readProblems(call);
    const { nodes, term = 0, clusterId } = answer.status;
    const rows = members.map(({ nodeId, state, priority, replaces, clientAddress, peerAddress }) => {
      const node = nodes.find((one) => one.nodeId === nodeId);
      const up = node?.reachable;
      return {
        id: nodeId,
        cells: [
          h('strong', {}, `n${nodeId}`),
          [words(state, 2), aside(priority && `priority ${priority}`, replaces && `replaces n${replaces}`)],
          node && [roleBadge(node), aside(node.draining && 'draining')],
          [h('span', { class: 'mono' }, clientAddress), aside(peerAddress && `peers ${peerAddress}`)],
          node && nodeBadges(answer, node),
          up && (node.appliedIndex ?? 0),
          up && size(node.stateBytes),
          node?.diskFreeBytes && size(node.diskFreeBytes),
          up && [node.version, aside(`feature level ${node.featureLevel ?? 0}`)],
        ],
      };
    });
    const problems = answer.problems.filter(({ scope }) => scope === 'cluster');
    const notices = [
      ...problems.map((one) => h('p', { class: `notice ${TONES[one.severity]}` }, h('a', { href: addressOf(one) }, one.code), `: ${one.summary}`)),
      ...answer.unchecked.filter(({ scope }) => scope !== 'application').map(({ reason }) => h('p', { class: 'notice warn' }, `Not checked: ${reason}`)),
    ];
    const summary = notices.length ? notices : h('p', { class: 'notice good' }, 'All nodes answer, and none has a problem.');
    return { rows, summary, note: `Cluster ${clusterId ?? 'without an id'}, term ${term}` };
  },
};
