// The view of shard sets: the assignment as a grid in the colours of the owners, the failed loads, the
// moves in flight, and the members with their pins.

import { h, svg } from './dom.js';
import { PAGE, aside, facts, link, named, numeric, slice } from './listing.js';
import { decode, time, word } from './values.js';
import { badge, count, table } from './widgets.js';

const SERVICE = 'shard.v1.ShardService';

/** The most shards that a row names. */
const NUMBERS_SHOWN = 12;

const TONES = { active: 'good', draining: 'warn', critical: 'bad', absent: 'bad' };
const STEPS = { preparing: 'the next owner warms up', releasing: 'the owner flushes' };

/** The colour of each member of the opened set, as a number. It stays while others join and leave. */
let slots = new Map();

function assignColours(ids) {
  slots = new Map([...slots].filter(([id]) => ids.has(id)));
  const taken = new Set(slots.values());
  let free = 0;
  for (const id of ids) {
    if (slots.has(id)) continue;
    while (taken.has(free)) free++;
    slots.set(id, free++);
  }
}

/** Steps of the golden angle keep the first colours far apart, however many follow. */
const colour = (id) => `oklch(${[62, 78, 70][slots.get(id) % 3]}% 0.14 ${Math.round(255 + slots.get(id) * 137.5) % 360})`;

const member = (id) => [
  svg('svg', { class: 'swatch', viewBox: '0 0 1 1', 'aria-hidden': true }, svg('rect', { width: 1, height: 1, fill: colour(id) })),
  h('span', { class: 'mono' }, id),
];

const isMoving = ({ state }) => word(state) in STEPS;

/** One cell of 10 by 10 for each shard. */
function grid(shards) {
  const columns = shards.length <= 64 ? 16 : shards.length <= 512 ? 32 : shards.length <= 2048 ? 64 : 96;
  const cells = shards.map((shard) => {
    const { number, owner, next, pin, fencingToken, failure } = shard;
    const about = [owner ? `${owner}, token ${fencingToken}` : 'no owner', next && `${owner ? 'moves to' : 'waits for'} ${next}`, pin && `pinned to ${pin}`];
    return svg(
      'g',
      { transform: `translate(${(number % columns) * 10} ${Math.floor(number / columns) * 10})`, 'data-shard': number },
      svg('title', {}, `Shard ${number}: ${[...about, failure && `not loaded: ${failure.error}`].filter(Boolean).join('; ')}`),
      svg('rect', { width: 9, height: 9, rx: 1, ...(owner ? { fill: colour(owner) } : { class: 'unowned' }) }),
      next && svg('path', { class: 'next', d: 'M9 0V9H0Z', fill: colour(next) }),
      failure && svg('path', { class: 'failed', d: 'M2 2 7 7M7 2 2 7' }),
      pin && svg('circle', { class: 'pin', cx: 4.5, cy: 4.5, r: 2 }),
    );
  });
  const viewBox = `0 0 ${columns * 10} ${Math.ceil(shards.length / columns) * 10}`;
  return h(
    'div',
    {},
    svg('svg', { class: 'shard-grid', viewBox, role: 'img', 'aria-label': 'The owner of each shard; the tables below have the numbers' }, cells),
    h(
      'small',
      { class: 'muted' },
      `${columns} shards in a row, in the colours of their owners. A corner shows the next owner, a dot a pin, a cross a failed load. Point at a shard for details.`,
    ),
  );
}

function movesTable(moves) {
  const element = table('Moves in flight');
  element.classList.add('shard-moves');
  element.draw(
    [numeric('Shard'), 'From', 'To', 'Step', 'Since'],
    moves.map(({ number, owner, next, state, stateTime }) => {
      const step = [badge(word(state), 'warn'), aside(STEPS[word(state)])];
      return { id: number, cells: [number, member(owner), next && member(next), step, stateTime && time(stateTime)] };
    }),
  );
  return element;
}

/** The shards that no member has loaded since a failure, one row for each member and error. */
function failuresTable(failed) {
  const element = table('Failed loads');
  element.classList.add('shard-failures');
  const groups = Map.groupBy(failed, ({ failure }) => JSON.stringify([failure.instanceId, failure.error]));
  element.draw(
    ['Not loaded', 'By', 'Error', 'Since'],
    [...groups].slice(0, PAGE).map(([id, all]) => {
      const { instanceId, error } = all[0].failure;
      const [since] = all.map(({ failure }) => failure.firstTime).sort();
      return { id, cells: [numbers(all), h('span', { class: 'mono' }, instanceId), error, time(since)] };
    }),
  );
  return element;
}

function numbers(shards) {
  const shown = shards.slice(0, NUMBERS_SHOWN).map(({ number }) => number);
  return [shown.join(', '), shards.length > NUMBERS_SHOWN && ` and ${shards.length - NUMBERS_SHOWN} more`];
}

/** What the cluster knows of a member that has failed to load a shard. */
function loadFailure(failure, excludedUntil) {
  const consequence = excludedUntil ? ['gets no shards until ', time(excludedUntil)] : 'gets one shard at a time';
  return [' ', badge('cannot load', 'bad'), aside(`shard ${failure.shard ?? 0}: ${failure.error ?? ''}`), h('small', {}, consequence)];
}

function setRow({ name, service, shardCount }, status) {
  const { unownedCount, failedCount, loadingCount, failingMemberCount } = status;
  const badges = [
    unownedCount && badge(`${unownedCount} unowned`, 'bad'),
    failedCount && badge(`${failedCount} not loaded`, 'bad'),
    failingMemberCount && badge(`${failingMemberCount} cannot load`, 'warn'),
    loadingCount && badge(`${loadingCount} loading`),
  ].filter(Boolean);
  const state = badges.length ? badges.map((one) => [one, ' ']) : badge('served', 'good');
  return named(name, link('services', service), shardCount, state);
}

function memberRow({ instanceId: id, address, zone, weight = 0, state, failure, excludedUntil }, shards) {
  const owned = shards.filter(({ owner }) => owner === id);
  const failed = owned.filter(({ load }) => load === 'LOAD_FAILED').length;
  const tone = (failure || failed) && word(state) === 'active' ? '' : TONES[word(state)];
  const status = [badge(word(state), tone), failure ? loadFailure(failure, excludedUntil) : failed > 0 && [' ', badge(`${failed} not loaded`, 'bad')]];
  return { id, cells: [[member(id), aside(address, zone)], status, weight, owned.length, numbers(shards.filter(({ pin }) => pin === id))] };
}

/** A set with all its shards. Only ids of hundreds of bytes need a second call. */
async function describe(call, name) {
  const { set, members = [], shards = [] } = await call(`${SERVICE}/Describe`, { name });
  while (shards.length < set.shardCount) {
    const rest = await call(`${SERVICE}/Describe`, { name, firstShard: shards.length });
    if (!rest.shards) throw new Error('This set was replaced.');
    shards.push(...rest.shards);
  }
  return { set, members, shards: shards.map((shard) => ({ number: 0, ...shard })) };
}

export const shards = {
  title: 'Shards',
  empty: ['There are no shard sets. Define one:', 'quorate shards define carts --service carts --count 64'],
  columns: ['Set', 'Service', numeric('Shards'), 'State'],
  async read(call, prefix, pageToken) {
    const { sets = [], statuses = [], nextPageToken } = await call(`${SERVICE}/List`, { prefix, pageToken, pageSize: PAGE });
    return { rows: sets.map((set, at) => setRow(set, statuses[at])), next: nextPageToken };
  },
  detail: {
    title: 'Shards of',
    hint: 'Choose a set to see its assignment, moves and members.',
    empty: ['No instance has joined this set.'],
    columns: ['Member', 'State', numeric('Weight'), numeric('Shards'), 'Pins'],
    async read(call, subject, from) {
      const { set, members, shards } = await describe(call, decode(subject));
      assignColours(new Set([...members.map(({ instanceId }) => instanceId), ...shards.flatMap(({ owner, next }) => [owner, next])].filter(Boolean)));
      const moves = shards.filter(isMoving);
      const unowned = shards.filter(({ owner }) => !owner).length;
      const failed = shards.filter(({ failure }) => failure);
      const summary = [
        facts({
          Shards: set.shardCount,
          'Without an owner': unowned && badge(unowned, 'bad'),
          'Not loaded': failed.length && badge(failed.length, 'bad'),
          Loading: shards.filter(({ load }) => load === 'LOAD_LOADING').length || null,
          Moving: `${moves.length} of at most ${set.movesMax}`,
          Pinned: shards.filter(({ pin }) => pin).length,
          'Restart grace': set.restartGrace,
          'Preferred zones': set.zones?.join(', '),
        }),
        grid(shards),
        failed.length > 0 && failuresTable(failed),
        moves.length > 0 && movesTable(moves),
      ];
      const { rows, next } = slice(members, from);
      return { rows: rows.map((one) => memberRow(one, shards)), next, summary, note: count(members.length, 'member') };
    },
  },
};
