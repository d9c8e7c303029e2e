// The view of transactions: the registered databases and their branches in doubt. An operator can
// abort an undecided transaction. Ages follow from the cluster's time, not from the browser's clock.

import { changeButton, confirmChange } from './change.js';
import { duration, h } from './dom.js';
import { PAGE, aside, named, numeric } from './listing.js';
import { decode, word } from './values.js';
import { badge } from './widgets.js';

const SERVICE = 'transaction.v1.TransactionService';

/** A resolver reports every 30 seconds. After this many milliseconds it counts as absent. */
const SCAN_OVERDUE_MS = 120_000;

/** The tone of each state, and what its prepared branch waits for. */
const STATES = {
  undecided: ['warn', 'waits for its client'],
  committed: ['good', 'waits for its commit'],
  aborted: ['', 'waits for its rollback'],
  unknown: ['bad', 'waits for an operator to settle it'],
};

const age = (since, now) => Math.max(0, new Date(now) - new Date(since));

function abort(resource, transactionId) {
  confirmChange({
    title: 'Abort this transaction?',
    content: h('p', {}, 'Unless ', h('b', {}, transactionId), ' commits first, its client or a resolver rolls back all its branches, in every database.'),
    verb: 'Abort',
    kind: 'resource',
    access: 'admin',
    name: resource,
    method: `${SERVICE}/Abort`,
    idempotent: true,
    request: () => ({ transactionId, resource, reason: 'aborted on the web page' }),
    done: ({ transaction: { state } }) =>
      state === 'STATE_ABORTED' ? 'The transaction is aborted.' : `Nothing was changed: the transaction is ${word(state)}.`,
  });
}

function lastScan(scanTime, readTime) {
  if (!scanTime) return badge('no resolver', 'bad');
  const ms = age(scanTime, readTime);
  return ms > SCAN_OVERDUE_MS ? badge(`${duration(ms)} ago`, 'bad') : `${duration(ms)} ago`;
}

function branchRow({ resource, branch: { transactionId, number = 0 }, state, sinceTime }, readTime) {
  const [tone, next] = STATES[word(state)] ?? STATES.unknown;
  const action = state === 'STATE_UNDECIDED' && changeButton('abort', 'Abort…', transactionId, () => abort(resource, transactionId));
  const cells = [
    [h('span', { class: 'mono' }, transactionId), aside(`branch ${number}`)],
    [badge(word(state), tone), aside(next)],
    duration(age(sinceTime, readTime)),
    h('div', { class: 'actions' }, action),
  ];
  return { id: `${transactionId}/${number}`, cells };
}

export const transactions = {
  title: 'Transactions',
  empty: ['No database is registered for transactions. Register one:', 'quorate transactions init orders --database postgres://db/shop'],
  columns: ['Resource', numeric('Unfinished'), numeric('Reported'), numeric('Oldest'), 'Last scan'],
  async read(call, prefix, pageToken) {
    const { resources = [], nextPageToken, readTime } = await call(`${SERVICE}/ListResources`, { prefix, pageToken, pageSize: PAGE });
    const rows = resources.map(({ resource, unfinishedCount = 0, reportedCount = 0, oldestTime, scanTime }) =>
      named(resource.name, unfinishedCount, reportedCount, oldestTime && duration(age(oldestTime, readTime)), lastScan(scanTime, readTime)),
    );
    return { rows, next: nextPageToken };
  },
  detail: {
    title: 'Branches in doubt in',
    hint: 'Choose a resource to see its branches in doubt.',
    empty: ['No branch is in doubt.'],
    columns: ['Transaction', 'State', numeric('Age'), { title: 'Actions', change: true }],
    async read(call, name, pageToken) {
      const { branches = [], nextPageToken, readTime } = await call(`${SERVICE}/List`, { resource: decode(name), pageToken, pageSize: PAGE });
      return { rows: branches.map((one) => branchRow(one, readTime)), next: nextPageToken };
    },
  },
};
