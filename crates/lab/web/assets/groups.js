// The view of consumer groups: their lag and their parked events, which an operator can replay.

import { changeButton, confirmChange } from './change.js';
import { h } from './dom.js';
import { PAGE, aside, facts, link, named, numeric } from './listing.js';
import { decode, printable, time, value, words } from './values.js';
import { badge, count } from './widgets.js';

const SERVICE = 'group.v1.GroupService';

/** The most events that one call replays. */
const REPLAY_MAX = 1000;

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

const input = ({ stream }) => (stream ? link('streams', stream) : h('span', { class: 'muted' }, 'all streams'));
const estimate = ({ provisional }, number = 0) => `${provisional ? '≤\u00a0' : ''}${number}`;

function parkedRow(group, { event: { position, stream, version, type, data, key }, attempt = 0, reason, parkTime }) {
  const content = [
    h('div', {}, h('strong', {}, type)),
    data != null && value(data, `event-${position}`),
    aside(`${stream} version ${version}`, key && `key ${printable(atob(key))}`),
  ];
  const why = [reason || h('span', { class: 'muted' }, 'none given'), h('small', {}, count(attempt, 'attempt'), parkTime && [' · parked ', time(parkTime)])];
  const action = changeButton('replay', 'Replay…', `position ${position}`, () => replay(group, `the event at position ${position}`, [position]));
  return { id: position, cells: [position, content, why, h('div', { class: 'actions' }, action)] };
}

export const groups = {
  title: 'Groups',
  empty: ['There are no consumer groups. Create one:', 'quorate events groups create billing --stream orders'],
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
    title: 'Parked events of',
    hint: 'Choose a group to see its settings and its parked events.',
    empty: ['No event is parked.'],
    columns: [numeric('Position'), 'Event', 'Reason', { title: 'Actions', change: true }],
    async read(call, subject, after) {
      const name = decode(subject);
      const { parked = [], nextAfter } = await call(`${SERVICE}/ListParked`, { group: name, after, pageSize: PAGE });
      // A name comes before all others that begin with it.
      const { groups: [progress] = [] } = await call(`${SERVICE}/List`, { prefix: name, pageSize: 1 });
      if (progress?.group.name !== name) throw new Error('This group was deleted.');
      const { group, parkedCount = 0 } = progress;
      const all = parkedCount > REPLAY_MAX ? `the oldest ${count(REPLAY_MAX, 'event')}` : 'all parked events';
      const summary = [
        progress.full && h('p', { class: 'notice bad' }, 'This group takes no further events, because too many are open or parked.'),
        facts({
          Stream: [input(group), group.filters && ', filtered'],
          Strategy: words(group.strategy ?? 'STRATEGY_ROUND_ROBIN', 1),
          'Ack timeout': group.ackTimeout,
          'Max attempts': group.maxAttempts,
          Lag: estimate(progress, progress.lag),
          Missed: progress.missedCount ?? 0,
        }),
        parkedCount > 0 &&
          h(
            'div',
            {},
            changeButton('replay-all', `Replay ${all}…`, `of ${name}`, () => replay(name, all)),
          ),
      ];
      return { rows: parked.map((one) => parkedRow(name, one)), next: nextAfter, summary, note: count(parkedCount, 'parked event') };
    },
  },
};
