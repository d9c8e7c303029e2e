// The view of transactions: the registered databases and their branches in doubt. An operator can
// abort an undecided transaction. Ages follow from the cluster's time, not from the browser's clock.

import { changeButton, confirmChange } from './change.js';
import { duration, h } from './dom.js';
import { PAGE, aside, named, numeric } from './listing.js';
import { addressOf } from './problems.js';
import { decode, word } from './values.js';
import { badge } from './widgets.js';

const SERVICE = 'transaction.v1.TransactionService';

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

const hasResolver = ({ resolver }) => resolver === 'RESOLVER_STATE_ACTIVE';

/** Without a resolver, a count is only a lower bound. */
function resourceRow(status, readTime) {
  const { resource, unfinishedCount = 0, reportedCount = 0, oldestTime, scanTime } = status;
  const isKnown = hasResolver(status);
  const scan = scanTime ? `${duration(age(scanTime, readTime))} ago` : 'never';
  const reported = isKnown ? reportedCount : reportedCount ? `≥\u00a0${reportedCount}` : h('span', { class: 'muted' }, 'unknown');
  const oldest = oldestTime && duration(age(oldestTime, readTime));
  return named(resource.name, unfinishedCount, reported, oldest, isKnown ? scan : [badge('no resolver', 'bad'), aside(scan)]);
}

function unwatched({ resource, scanTime }, readTime) {
  const since = scanTime ? `has looked at this resource for ${duration(age(scanTime, readTime))}` : 'has ever looked at this resource';
  const runbook = h('a', { href: addressOf({ code: 'resolver_missing', object: resource.name }) }, 'Runbook');
  return h(
    'p',
    { class: 'notice warn' },
    h('b', {}, `No resolver ${since}.`),
    ' Its database may have prepared branches that lock rows and are not listed here. ',
    runbook,
  );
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
    const rows = resources.map((status) => resourceRow(status, readTime));
    return { rows, next: nextPageToken };
  },
  detail: {
    title: 'Branches in doubt in',
    hint: 'Choose a resource to see its branches in doubt.',
    empty: ['No branch is known to be in doubt.'],
    columns: ['Transaction', 'State', numeric('Age'), { title: 'Actions', change: true }],
    async read(call, name, pageToken) {
      const { branches = [], nextPageToken, readTime } = await call(`${SERVICE}/List`, { resource: decode(name), pageToken, pageSize: PAGE });
      // A name comes before all others that begin with it.
      const { resources: [status] = [] } = await call(`${SERVICE}/ListResources`, { prefix: decode(name), pageSize: 1 });
      if (status?.resource.name !== decode(name)) throw new Error('This resource is not registered.');
      const summary = !hasResolver(status) && unwatched(status, readTime);
      return { rows: branches.map((one) => branchRow(one, readTime)), next: nextPageToken, summary };
    },
  },
};
