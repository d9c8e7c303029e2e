// The view of sagas: the open, stuck or ended ones of a queue, and the steps and the history of one.
// The item of the address is `QUEUE/ID`, and the list has the parameters `queue`, `state` and `page`.

import { address, changed, go } from './address.js';
import { rpc } from './api.js';
import { duration, fill, h, set } from './dom.js';
import { Listing, aside, facts, slice } from './listing.js';
import { abandonSaga, cancelSaga, retrySaga, sagaOf } from './mend.js';
import { decode, encode, time } from './values.js';
import { badge, button, count, form, refill } from './widgets.js';

const DEFAULT_QUEUE = 'sagas';

/** How long the list of queues is kept, in milliseconds. */
const QUEUES_MS = 5000;

/** The events on a page of a history; most histories fit. */
const HISTORY_PAGE = 100;

const SELECTIONS = { open: 'Open', stuck: 'Stuck', ended: 'Ended' };
const TONES = { running: 'info', stuck: 'bad', malformed: 'bad', deleted: 'bad', completed: 'good', compensated: 'warn' };
const DUE = { action: 'action', compensate: 'compensation', confirm: 'confirmation' };

/** The words and the tone of each type of event. */
const EVENTS = {
  SagaStarted: ['started', 'info'],
  StepSucceeded: ['succeeded', 'good'],
  StepFailed: ['failed', 'bad'],
  StepCompensated: ['compensated', 'warn'],
  StepConfirmed: ['confirmed', 'good'],
  SagaStuck: ['stuck', 'bad'],
  SagaRetried: ['retried', 'info'],
  SagaCancelled: ['cancelled', 'warn'],
  SagaAbandoned: ['abandoned', 'warn'],
  SagaCompleted: ['completed', 'good'],
  SagaCompensated: ['compensated', 'warn'],
};

const at = (ms) => time(new Date(ms).toISOString());
const stateBadge = (state) => badge(state, TONES[state]);

function sagaRow(queue, { id, state, due, error, timeMs }) {
  const progress = due ? [`${DUE[due.operation]} of `, h('b', {}, due.step), ` (${due.number}/${due.stepCount})`] : timeMs && ['ended ', at(timeMs)];
  return { name: encode(`${queue}/${id}`), label: id, cells: [stateBadge(state), [progress, aside(error || due?.error || due?.cause)]] };
}

/** The steps in their order, each with its last event. Of an ended saga, only those that have run are known. */
function stepsOf({ state, steps, history, due }) {
  const last = new Map(steps.map((name) => [name, ['not begun']]));
  for (const { type, step } of history) if (type.startsWith('Step')) last.set(step, EVENTS[type]);
  if (due) last.set(due.step, [`${DUE[due.operation]} ${state === 'running' ? 'is due' : state === 'stuck' ? 'is stuck' : 'was due'}`, TONES[state]]);
  const items = [...last].map(([name, [status, tone]]) => h('li', { 'data-tone': tone }, h('b', {}, name), h('small', {}, status)));
  return items.length > 0 && h('ol', { class: 'saga-steps', 'aria-label': 'Steps' }, items);
}

/** Once a confirmation is due, a saga can only complete. */
function buttons(queue, id, { state, due }) {
  if (!['running', 'stuck', 'deleted'].includes(state)) return null;
  const canCancel = due?.operation === 'action' || (state === 'deleted' && due?.operation === 'compensate');
  const offered = [due && state !== 'running' && retrySaga, canCancel && cancelSaga, abandonSaga];
  return h('div', { class: 'actions' }, ...offered.filter(Boolean).map((mend) => mend(queue, id)));
}

const detail = {
  empty: ['The stream retains no events of this saga.'],
  columns: ['Event', 'Time'],
  async read(call, [queue, id], cursor) {
    const saga = await call('sagas/Describe', { queue, id });
    const { state, error, due, history } = saga;
    const isWaiting = state === 'running' && due.failures > 0;
    const summary = [
      facts({
        State: stateBadge(state),
        Queue: queue,
        Calls: due && h('span', { class: 'mono' }, due.url),
        'Failed attempts': due?.failures || null,
        'Next attempt': isWaiting && due.retryMs ? at(due.retryMs) : null,
        'Compensates because': due?.cause && due.cause !== error ? due.cause : null,
      }),
      error && h('p', { class: `notice ${TONES[state] === 'bad' ? 'bad' : 'warn'}` }, due?.error && h('b', {}, 'Last error: '), error),
      stepsOf(saga),
      buttons(queue, id, saga),
    ];
    const rows = history.map(({ type, step, error, timeMs }, id) => {
      const [words, tone] = EVENTS[type] ?? [type, 'info'];
      const what = type.startsWith('Step') ? [h('b', {}, step), ` ${words}`] : [`Saga ${words}`, step && [' at ', h('b', {}, step)]];
      const after = id > 0 && `+${duration(timeMs - history[id - 1].timeMs)}`;
      return {
        id,
        cells: [
          [h('span', { class: 'saga-event', 'data-tone': tone, title: type }, what), aside(error)],
          [at(timeMs), aside(after)],
        ],
      };
    });
    const raw = h('a', { href: address('events', '', { tag: `saga:${id}` }) }, 'All events with its tag');
    return {
      ...slice(rows, cursor, HISTORY_PAGE),
      summary: [...summary, h('div', { class: 'row' }, h('h4', { class: 'grow' }, 'History'), raw)],
      note: count(rows.length, 'event'),
    };
  },
};

function sagasView() {
  /** The queues that have a consumer group. Reading them reads all groups, so it is repeated less often. */
  let known;
  let knownTime = 0;
  let [queue, state, page, opened, shown] = [];
  const to = (item, changes) => address('sagas', item, { queue: !item && queue, state: state !== 'open' && state, page, ...changes });
  const menu = h('select', { name: 'queue', 'aria-label': 'Queue', onchange: () => go(to('', { queue: menu.value, page: null })) });
  const tabs = h('nav', { class: 'saga-states', 'aria-label': 'States' });
  const search = h('input', { type: 'search', name: 'id', placeholder: 'ID, QUEUE/ID or QUEUE/', 'aria-label': 'Find a saga or a queue', spellcheck: 'false' });
  const find = () => {
    const [named, id] = sagaOf(search.value.trim());
    const name = named || queue || DEFAULT_QUEUE;
    go(id ? to(encode(`${name}/${id}`), { page: null }) : to('', { queue: name, page: null }));
  };
  const drawTools = (queues = []) => {
    refill(menu, ...[...new Set([...queues, queue ?? DEFAULT_QUEUE])].sort().map((name) => h('option', { selected: name === queue }, name)));
    menu.value = queue ?? DEFAULT_QUEUE;
    const tab = ([name, label]) =>
      h('a', { href: to('', { state: name !== 'open' && name, page: null }), 'aria-current': name === state ? 'page' : null }, label);
    refill(tabs, Object.entries(SELECTIONS).map(tab));
  };
  const source = {
    style: 'sagas',
    columns: ['Saga', 'State', 'Progress'],
    async read(call, _, pageToken) {
      if (performance.now() - knownTime > QUEUES_MS) [known, knownTime] = [null, performance.now()];
      known ??= rpc('quorate.sagas/ListQueues').catch(() => void (known = null));
      const { queues = [] } = (await known) ?? {};
      const name = (queue ??= queues.includes(DEFAULT_QUEUE) ? DEFAULT_QUEUE : (queues[0] ?? DEFAULT_QUEUE));
      drawTools(queues);
      const { sagas, nextPageToken } = await call('sagas/List', { queue: name, state, pageToken });
      const none = [`The queue ${name} has no ${state} sagas.`, state === 'open' && `quorate saga start order.json --id order-1 --queue ${name}`];
      const empty = nextPageToken ? ['This part of the queue has none. Next continues the search.'] : pageToken ? undefined : none;
      return {
        rows: sagas.map((one) => sagaRow(name, one)),
        next: nextPageToken,
        empty,
        note: state === 'ended' ? 'Newest first' : 'In the order of their ids',
      };
    },
  };
  const items = new Listing(source, 'Sagas', '', to);
  items.onturn = (cursor) => go(changed({ page: cursor }));
  items.heading.after(h('label', { class: 'row muted' }, 'Queue', menu));
  items.status.before(h('div', { class: 'row saga-tools' }, tabs, form({}, find, search)));
  const close = () => {
    (items.mark() ?? items.heading).focus();
    go(to(''));
  };
  const side = h('div', { 'data-part': 'detail', onkeydown: (event) => void (event.key === 'Escape' && close()) });
  return {
    element: h('div', { class: 'data-split' }, set(items.element, { 'data-part': 'list' }), side),
    open(item, parameters) {
      const [itemQueue, id] = sagaOf(decode(item) ?? '');
      queue = itemQueue || parameters.queue || undefined;
      if (queue && !/^[\w.:/-]+$/.test(queue)) queue = undefined;
      state = Object.hasOwn(SELECTIONS, parameters.state) ? parameters.state : 'open';
      page = parameters.page || undefined;
      items.show('', { queue, state }, page);
      items.mark();
      if (item !== opened) {
        opened = item;
        shown = item ? new Listing(detail, `Saga ${id}`, [itemQueue || DEFAULT_QUEUE, id]) : null;
        shown?.heading.after(button('close', 'Close', close, 'small'));
        fill(side, shown?.element);
        shown?.heading.focus();
      }
      return shown ? [items, shown] : [items];
    },
  };
}

export const sagas = { title: 'Sagas', view: sagasView };
