// The views of consumer groups and of Kafka's groups: their consumers and their lag. An operator can
// replay or drop the parked events of a consumer group.

import { address } from './address.js';
import { changeButton, confirmChange } from './change.js';
import { h } from './dom.js';
import { PAGE, aside, facts, link, named, numeric, slice } from './listing.js';
import { decode, encode, printable, time, value, words } from './values.js';
import { badge, count } from './widgets.js';

const SERVICE = 'group.v1.GroupService';

/** The most events that one call replays. */
const REPLAY_MAX = 1000;

/** The consumers on a page; few, so that the parked events below them are in sight. */
const CONSUMERS = 10;

/** Without positions, it replays the oldest parked events. */
function replay(group, what, positions) {
  confirmChange({
    title: `Replay ${what}?`,
    content: h(
      'p',
      {},
      'The consumers of ',
      h('b', {}, group),
      positions ? ' get it' : ` get the events that are parked when you confirm, at most ${count(REPLAY_MAX, 'event')},`,
      ' again with all attempts. Later events may have been processed already.',
    ),
    verb: 'Replay',
    kind: 'group',
    name: group,
    method: `${SERVICE}/SettleParked`,
    request: () => ({ group, positions, action: 'PARKED_ACTION_REPLAY' }),
    done: ({ settledCount, parkedCount }) => `Replayed ${count(settledCount, 'event')}. Still parked: ${count(parkedCount, 'event')}.`,
  });
}

function drop(group, position) {
  confirmChange({
    title: `Drop the event at position ${position}?`,
    content: h('p', {}, 'The consumers of ', h('b', {}, group), ' never get it again. It stays in its stream.'),
    verb: 'Drop',
    kind: 'group',
    name: group,
    method: `${SERVICE}/SettleParked`,
    request: () => ({ group, positions: [position], action: 'PARKED_ACTION_DROP' }),
    done: ({ settledCount, parkedCount }) => `Dropped ${count(settledCount, 'event')}. Still parked: ${count(parkedCount, 'event')}.`,
  });
}

const input = ({ stream }) => (stream ? link('streams', stream) : h('span', { class: 'muted' }, 'all streams'));
const estimate = ({ provisional }, number = 0) => `${provisional ? '≤\u00a0' : ''}${number}`;

function parkedRow(group, { event: { position, stream, version, type, data, key }, attempt = 0, reason, parkTime }) {
  const content = [
    h('div', {}, h('strong', {}, type)),
    data != null && value(data, `event-${position}`),
    h(
      'small',
      {},
      h('a', { href: address('streams', encode(stream), { from: version }) }, `${stream} version ${version}`),
      key && ` · key ${printable(atob(key))}`,
    ),
  ];
  const why = [reason || h('span', { class: 'muted' }, 'none given'), h('small', {}, count(attempt, 'attempt'), parkTime && [' · parked ', time(parkTime)])];
  const action = changeButton('replay', 'Replay…', `position ${position}`, () => replay(group, `the event at position ${position}`, [position]));
  return {
    id: position,
    cells: [
      position,
      content,
      why,
      h(
        'div',
        { class: 'actions' },
        action,
        changeButton('drop', 'Drop…', `position ${position}`, () => drop(group, position)),
      ),
    ],
  };
}

export const groups = {
  title: 'Groups',
  empty: ["There are no consumer groups; those of Kafka's clients have their own list. Create one:", 'quorate events groups create billing --stream orders'],
  columns: ['Group', 'Stream', numeric('Lag'), numeric('Open'), numeric('Parked')],
  async read(call, prefix, pageToken) {
    const { groups = [], nextPageToken } = await call(`${SERVICE}/List`, { prefix, pageToken, pageSize: PAGE });
    const rows = groups.map((one) => {
      const stream = [input(one.group), one.full && [' ', badge('full', 'bad')], one.missedCount && [' ', badge(`${one.missedCount} missed`, 'warn')]];
      return named(
        one.group.name,
        stream,
        estimate(one, one.lag),
        estimate(one, one.openCount),
        one.parkedCount ? badge(estimate(one, one.parkedCount), 'warn') : 0,
      );
    });
    return { rows, next: nextPageToken };
  },
  detail: {
    title: 'Group',
    hint: 'Choose a group to see its consumers and its parked events.',
    empty: ['No consumer has received events recently.'],
    columns: ['Consumer', numeric('In flight'), numeric('Delivered'), 'Last delivery'],
    async read(call, subject, cursor) {
      const { progress, consumers = [] } = await call(`${SERVICE}/Describe`, { group: decode(subject) });
      const { group } = progress;
      const summary = [
        progress.full && h('p', { class: 'notice bad' }, 'This group takes no further events, because too many are open or parked.'),
        facts({
          Lag: estimate(progress, progress.lag),
          Open: estimate(progress, progress.openCount),
          Parked: progress.parkedCount ? badge(estimate(progress, progress.parkedCount), 'warn') : 0,
          Missed: progress.missedCount ?? 0,
          Stream: [input(group), group.filters && ', filtered'],
          Strategy: words(group.strategy ?? 'STRATEGY_ROUND_ROBIN', 1),
          'Ack timeout': group.ackTimeout,
          'Max attempts': group.maxAttempts,
        }),
      ];
      const { rows, next } = slice(consumers, cursor, CONSUMERS);
      const row = ({ name, inFlightCount = 0, deliveryCount = 0, lastDeliveryTime }) => ({
        id: name,
        cells: [name, inFlightCount, deliveryCount, time(lastDeliveryTime)],
      });
      return { rows: rows.map(row), next, summary, note: consumers.length ? count(consumers.length, 'consumer') : '' };
    },
    also: {
      title: 'Parked events',
      style: 'stacked',
      empty: ['No event is parked.'],
      columns: [numeric('Position'), 'Event', 'Reason', { title: 'Actions', change: true }],
      async read(call, subject, after) {
        const name = decode(subject);
        const { parked = [], nextAfter } = await call(`${SERVICE}/ListParked`, { group: name, after, pageSize: PAGE });
        const { parkedCount = 0 } = (await call(`${SERVICE}/Describe`, { group: name })).progress;
        const all = parkedCount > REPLAY_MAX ? `the oldest ${count(REPLAY_MAX, 'event')}` : 'all parked events';
        const summary = parkedCount > 0 && changeButton('replay-all', `Replay ${all}…`, `of ${name}`, () => replay(name, all));
        return { rows: parked.map((one) => parkedRow(name, one)), next: nextAfter, summary, note: count(parkedCount, 'parked event') };
      },
    },
  },
};

const state = ({ rebalancing, memberCount }) => (!memberCount ? badge('empty') : rebalancing ? badge('rebalancing', 'warn') : badge('stable', 'good'));

/** Kafka's lag omits the partitions without a committed offset. */
const lag = ({ lag = 0, truncated, uncommittedCount }) => [truncated && '≥\u00a0', lag, aside(uncommittedCount && `${uncommittedCount} uncommitted`)];

const describeKafka = (call, subject) => call(`${SERVICE}/DescribeKafka`, { group: decode(subject) });

export const kafkaGroups = {
  title: 'Kafka groups',
  empty: ["No client of Kafka's protocol has joined a group or committed an offset."],
  columns: ['Group', 'State', 'Topics', numeric('Members'), numeric('Lag')],
  async read(call, prefix, pageToken) {
    const { groups = [], nextPageToken } = await call(`${SERVICE}/ListKafka`, { prefix, pageToken, pageSize: PAGE });
    const topics = ({ topics = [] }) => topics.map((topic, at) => [at > 0 && ', ', link('topics', topic)]);
    return { rows: groups.map((one) => named(one.name, state(one), topics(one), one.memberCount ?? 0, lag(one))), next: nextPageToken };
  },
  detail: {
    title: 'Kafka group',
    hint: 'Choose a group to see its members and the lag of each partition.',
    empty: ['This group has no partitions.'],
    columns: ['Topic', numeric('Partition'), numeric('Committed'), numeric('End'), numeric('Lag'), 'Member'],
    async read(call, subject, cursor) {
      const { group, members = [], partitions = [] } = await describeKafka(call, subject);
      const { rows: shown, next } = slice(partitions, cursor);
      const rows = shown.map(({ topic, partition = 0, committedOffset, endOffset = 0, lag = 0, memberIndex }) => {
        const member = members[memberIndex];
        const owner = member
          ? h('span', { title: member.memberId }, member.instanceId ?? member.clientId ?? member.memberId)
          : h('span', { class: 'muted' }, 'none');
        return {
          id: `${partition} ${topic}`,
          cells: [link('topics', topic), partition, committedOffset ?? '–', endOffset, committedOffset ? lag : '–', owner],
        };
      });
      const summary = facts({ State: state(group), Lag: lag(group), Members: members.length, Generation: group.generation ?? 0, Protocol: group.protocolType });
      return { rows, next, summary, note: `${group.truncated ? 'The first ' : ''}${count(partitions.length, 'partition')}` };
    },
    also: {
      title: 'Members',
      style: 'stacked',
      empty: ['No consumer is in this group now.'],
      columns: ['Client', 'Host', numeric('Partitions'), numeric('Lag')],
      async read(call, subject, cursor) {
        const { members = [], partitions = [] } = await describeKafka(call, subject);
        const { rows: shown, next } = slice([...members.entries()], cursor);
        const rows = shown.map(([index, { memberId, instanceId, clientId, clientHost }]) => {
          const own = partitions.filter(({ memberIndex }) => memberIndex === index);
          const sum = own.reduce((sum, { lag = 0 }) => sum + BigInt(lag), 0n);
          return { id: memberId, cells: [[clientId, aside(instanceId && `instance ${instanceId}`, memberId)], clientHost, own.length, String(sum)] };
        });
        return { rows, next };
      },
    },
  },
};
