// The list of problems, as the nodes compute it (docs/reference/problems.md).
//
// "No problems" needs a recent answer in which nothing is unchecked or omitted. Ages follow from the
// clock of the node that answered, not from the browser's.

import { duration, h, list, set } from './dom.js';
import { mends } from './mend.js';
import { entry } from './runbook.js';
import { encode, time, toAddress, word, words } from './values.js';
import { badge, button, count, refill } from './widgets.js';

const SERVICE = 'cluster.v1.ClusterService';

/** How many problems of one code are shown at first, so that they do not hide those of other codes. */
const FOLDED_ROWS = 3;

/** The tone of each severity, the most urgent first. */
export const TONES = { critical: 'bad', warning: 'warn', notice: 'info' };

const codeOf = (name) => words(name, 2).replaceAll(' ', '_');
const escaped = (name) => toAddress(encode(name));
const sentence = (part) => part.replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase()).replace(/\.?$/, '.');

/** Reads the problems, in the nodes' order. `call(method, request)` is as in listing.js; these methods have no field `stale`. */
export async function readProblems(call) {
  const answer = await call(`${SERVICE}/ListProblems`, { stale: undefined });
  const { problems = [], omitted = [], unchecked = [], status = {} } = answer;
  const read = (one) => ({ object: '', details: {}, summary: '', ...one, code: codeOf(one.code), severity: word(one.severity), scope: word(one.scope) });
  return {
    problems: problems.map(read),
    omitted: new Map(omitted.map((one) => [codeOf(one.code), Number(one.count)])),
    unchecked: unchecked.map(({ scope, reason }) => ({ scope: word(scope), reason })),
    status: { nodes: [], ...status },
    now: new Date(status.nodes?.find(({ nodeId }) => nodeId === status.nodeId)?.clock ?? Date.now()),
  };
}

/** The address of a problem with its entry of the runbook. */
export const addressOf = ({ code, object }) => `#overview/${code}${object && `/${escaped(object)}`}`;

/** The view of each kind of object, below `#data/`. */
const OBJECTS = {
  __proto__: null,
  cluster: () => 'members',
  node: () => 'members',
  link: () => 'members',
  erasure: () => 'members',
  service: (name) => `services/${name}`,
  group: (name) => `groups/${name}`,
  kafka_group: (name) => `kafka-groups/${name}`,
  query: (name) => `queries?prefix=${name}`,
  namespace: (name) => `streams?prefix=${name}/`,
  saga: (name) => `sagas/${name}`,
  saga_queue: (name) => `sagas?queue=${name}`,
  resource: (name) => `transactions/${name}`,
  shard_set: (name) => `shards/${name}`,
  shard_member: (_, details) => `shards/${escaped(details.set ?? '')}`,
};

function objectLink({ objectKind: kind = '', object, details }) {
  const view = OBJECTS[kind]?.(escaped(object), details);
  const label = [kind.replace('_', ' '), object && [' ', h('b', {}, kind === 'node' ? `n${object}` : object)]];
  return h(view ? 'a' : 'span', { class: 'problem-object', href: view && `#data/${view}` }, label);
}

/** The tone, the headline and the remarks for an answer, or for the error in its place. */
export function verdict(answer, error) {
  if (error) {
    const isDenied = error.status === 403;
    const runbook = !isDenied && h('a', { href: '#overview/cluster_down' }, 'Runbook');
    const remarks = [[sentence(error.message), ' ', runbook], answer && 'Below is the last known state.'];
    return [isDenied ? 'warn' : 'bad', isDenied ? 'Sign in to see the problems' : 'No answer: the state of the cluster is unknown', remarks];
  }
  if (!answer) return ['', 'Checking…', []];
  const { problems, omitted, unchecked } = answer;
  const more = [...omitted.values()].reduce((sum, number) => sum + number, 0);
  const numbers = Object.keys(TONES).map((severity) => problems.filter((one) => one.severity === severity).length);
  const [critical, warnings, notices] = numbers;
  const total = problems.length - notices + more;
  const parts = [critical && `${critical} critical`, warnings && count(warnings, 'warning'), notices && count(notices, 'notice'), more && `${more} not listed`];
  const remarks = [parts.filter(Boolean).join(' · '), ...unchecked.map(({ reason }) => [h('b', {}, 'Not checked: '), reason])];
  if (total) return [critical ? 'bad' : 'warn', `${count(total, 'problem')} ${total === 1 ? 'needs' : 'need'} attention`, remarks];
  if (unchecked.length) return ['warn', 'Not everything was checked', remarks];
  return notices ? ['info', 'Nothing needs attention yet', remarks] : ['good', 'No problems', remarks];
}

function createRow() {
  return h('li', { class: 'problem' }, ...['head', 'since', 'text', 'actions', 'runbook'].map((part) => h('div', { class: `problem-${part}` })));
}

/** Fills a place with the entry of a problem, once. */
function showEntry(place, { code, objectKind = '', object, details = {}, runbook = `#quorate${code.replaceAll('_', '')}` }) {
  const variables = new Map(Object.entries({ ...details, [objectKind]: object }).map(([name, value]) => [name.toUpperCase(), value]));
  const shown = JSON.stringify([...variables].sort());
  if (place.shown === shown) return;
  const isNew = !place.shown;
  place.shown = shown;
  entry(runbook.split('#')[1], variables)
    .catch((error) => h('p', { class: 'notice bad' }, error.message))
    .then((content) => {
      if (place.shown !== shown) return;
      refill(place, content);
      if (isNew) place.parentNode.scrollIntoView({ block: 'nearest' });
    });
}

/** The list. `draw(answer, opened)` shows the entry of the runbook for `opened`, which has a code and an object. */
export function problemList() {
  const element = h('ul', { class: 'problems panel', 'aria-label': 'Problems', hidden: true });
  const unfolded = new Set();
  let last;

  function drawProblem(row, problem, now, isOpen) {
    const [head, since, about, actions, runbook] = row.children;
    const { code, severity, summary, isAbsent } = problem;
    set(row, { 'data-code': code, 'data-tone': TONES[severity] });
    refill(head, badge(severity ?? 'runbook', TONES[severity]), h('span', { class: 'mono' }, code), !isAbsent && objectLink(problem));
    const age = Math.max(1000, Math.round((now - new Date(problem.since)) / 1000) * 1000);
    refill(since, problem.since && ['since ', time(problem.since), ` · ${duration(age < 120_000 ? age : age - (age % 60_000))}`]);
    refill(about, sentence(summary), problem.details?.error && h('small', { class: 'muted' }, ` ${problem.details.error}`));
    const toggle = h('a', { class: 'button', href: isOpen ? '#overview' : addressOf(problem), 'aria-expanded': isOpen, 'data-action': 'runbook' }, 'Runbook');
    const hadFocus = document.activeElement.matches('[data-action=runbook]') && actions.contains(document.activeElement);
    refill(actions, toggle, !isAbsent && mends(problem));
    if (hadFocus) actions.firstChild.focus({ preventScroll: true });
    runbook.hidden = !isOpen;
    if (isOpen) showEntry(runbook, problem);
    else runbook.shown = null;
  }

  function drawRest(row, { code, folded, omitted }) {
    const unfold = () => {
      unfolded.add(code);
      element.draw(...last);
    };
    const cut =
      omitted > 0 && h('span', { class: 'muted' }, `The list leaves out ${omitted.toLocaleString('en')} more of `, h('span', { class: 'mono' }, code), '.');
    refill(row, folded > 0 && button('unfold', [`Show ${folded} more of `, h('span', { class: 'mono' }, code)], unfold, 'small'), cut);
  }

  element.draw = (answer, opened) => {
    last = [answer, opened];
    const { problems = [], omitted = new Map(), now } = answer ?? {};
    const isOpen = ({ code, object }) => code === opened?.code && object === opened.object;
    const groups = Map.groupBy(problems, ({ code }) => code);
    const rows = [...new Set([...groups.keys(), ...omitted.keys()])].flatMap((code) => {
      const all = groups.get(code) ?? [];
      const shown = all.filter((one, at) => at < FOLDED_ROWS || unfolded.has(code) || isOpen(one));
      const rest = { code, isRest: true, folded: all.length - shown.length, omitted: omitted.get(code) };
      return rest.folded || rest.omitted ? [...shown, rest] : shown;
    });
    if (opened && !problems.some(isOpen)) {
      const summary = answer && opened.object ? `The list has no such problem of ${opened.object} now` : 'An entry of the runbook';
      rows.unshift({ ...opened, isAbsent: true, summary });
    }
    element.hidden = rows.length === 0;
    list(
      element,
      rows,
      ({ code, object }) => JSON.stringify([code, object]),
      ({ isRest }) => (isRest ? h('li', { class: 'problem-rest row' }) : createRow()),
      (row, one) => (one.isRest ? drawRest(row, one) : drawProblem(row, one, now, isOpen(one))),
    );
  };
  return element;
}

/** The badges for the problems of a node, which lead to the runbook. If none is listed, they show its alarms. */
export function nodeBadges({ problems }, node) {
  const own = problems.filter(({ objectKind, object }) => objectKind === 'node' && object === node.nodeId);
  if (own.length) return own.map((one) => [h('a', { class: `badge ${TONES[one.severity]}`, href: addressOf(one) }, one.code), ' ']);
  return (node.alarms ?? []).map((alarm) => [badge(words(alarm, 1), 'bad'), ' ']);
}

/** A node's role. */
export const roleBadge = ({ reachable, role }) => (reachable ? badge(words(role, 1), role === 'ROLE_LEADER' ? 'good' : '') : badge('no answer', 'bad'));
