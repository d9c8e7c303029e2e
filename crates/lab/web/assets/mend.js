// The changes that mend problems. Each function returns a button, which asks for a confirmation.

import { changeButton, confirmChange } from './change.js';
import { h } from './dom.js';
import { count, field } from './widgets.js';

const bold = (name) => h('b', {}, name);

/** `describe()` returns the change as `confirmChange` takes it, with new fields for each dialog. */
const ask = (name, label, subject, describe) => changeButton(name, `${label}…`, subject, () => confirmChange({ verb: label, ...describe() }));

/** A repetition of a change of a saga is harmless, and its history records it. */
function steer(method, queue, id, { verb = method, effect, done, hasReason }) {
  return ask(`${method.toLowerCase()}-saga`, method, `saga ${id} of ${queue}`, () => {
    const reason = h('input', { name: 'reason', maxlength: 200, autocomplete: 'off' });
    return {
      title: `${method} the saga ${id}?`,
      content: [h('p', {}, effect, ' Its queue is ', bold(queue), '.'), hasReason && field('Reason, for its history (optional)', reason)],
      verb,
      dismiss: 'Leave it',
      kind: 'key',
      name: `${queue}/${id}`,
      method: `sagas/${method}`,
      idempotent: true,
      audited: false,
      request: () => ({ queue, id, reason: reason.value }),
      done,
    };
  });
}

export const retrySaga = (queue, id) =>
  steer('Retry', queue, id, {
    effect: 'A runner makes the call that is due again, with all attempts. Remove the cause first.',
    done: () => 'The saga runs again, if its queue has a runner.',
  });

export const cancelSaga = (queue, id) =>
  steer('Cancel', queue, id, {
    verb: 'Compensate now',
    effect: 'No further action begins. A runner compensates each step that may have run, also one in flight.',
    hasReason: true,
    done: ({ already }) =>
      already
        ? 'The saga was being compensated already.'
        : 'The saga is cancelled. The compensations need a runner of its queue: check that it ends as compensated.',
  });

export const abandonSaga = (queue, id) =>
  steer('Abandon', queue, id, {
    effect: 'The saga ends and its key is deleted. Nothing is compensated: you must settle its steps by hand. This cannot be undone.',
    hasReason: true,
    done: () => 'The saga is abandoned.',
  });

/** The ways to resume a query: a label, an option, and its value or an example of one. */
const RESUMPTIONS = [
  ['Continue unchanged'],
  ['Raise the limit of its memory', 'max-memory', null, '256MiB'],
  ['Skip the event at one position', 'skip-position', null, '4711'],
  ['Skip all events that do not fit their source', 'on-error', 'skip'],
  ['Skip the input that was removed', 'on-trimmed', 'skip'],
];

export const resumeQuery = (name, reason) =>
  ask('resume-query', 'Resume', `query ${name}`, () => {
    const input = h('input', { name: 'value', autocomplete: 'off' });
    const labelled = Object.assign(field('Value', input), { hidden: true });
    const onchange = () => {
      const [, , , example] = RESUMPTIONS[way.selectedIndex];
      labelled.hidden = !example;
      input.placeholder = `such as ${example}`;
    };
    const way = h('select', { name: 'way', onchange }, ...RESUMPTIONS.map(([label]) => h('option', {}, label)));
    return {
      title: `Resume the query ${name}?`,
      content: [
        h('p', {}, 'It continues at its last commit, and pauses again if the cause remains.'),
        reason && h('p', { class: 'notice' }, reason),
        field('How', way),
        labelled,
      ],
      kind: 'sql',
      name,
      method: 'sql/Resume',
      audited: false,
      request() {
        const [, option, fixed] = RESUMPTIONS[way.selectedIndex];
        return { name, options: option && { [option]: fixed ?? input.value.trim() } };
      },
      done: () => 'The query is resumed.',
    };
  });

const settleParked = (group, verb, past, effect) =>
  ask(`${verb.toLowerCase()}-parked`, verb, `the parked events of ${group}`, () => ({
    title: `${verb} the parked events of ${group}?`,
    content: h('p', {}, `This concerns the events that are parked when you confirm, at most the oldest 1,000. ${effect}`),
    kind: 'group',
    name: group,
    method: 'group.v1.GroupService/SettleParked',
    request: () => ({ group, action: `PARKED_ACTION_${verb.toUpperCase()}` }),
    done: ({ settledCount, parkedCount }) => `${past} ${count(settledCount, 'event')}. Still parked: ${count(parkedCount, 'event')}.`,
  }));

const endMaintenance = (service, instanceId) =>
  ask('end-maintenance', 'End maintenance', `of ${instanceId} of ${service}`, () => ({
    title: `End the maintenance of ${instanceId}?`,
    content: h('p', {}, 'The instance ', bold(instanceId), ' of ', bold(service), ' gets calls again while it is healthy.'),
    kind: 'service',
    name: service,
    method: 'discovery.v1.DiscoveryService/SetInstanceState',
    request: () => ({ service, instanceId, state: 'INSTANCE_STATE_SERVING' }),
    done: () => 'The maintenance has ended.',
  }));

const forgetService = (service) =>
  ask('forget-service', 'Forget', `service ${service}`, () => ({
    title: `Forget the service ${service}?`,
    content: h('p', {}, 'This only ends the problem. Do it if the service is retired; otherwise start an instance.'),
    kind: 'service',
    name: service,
    method: 'discovery.v1.DiscoveryService/Deregister',
    audited: false,
    request: () => ({ service, forgetService: true }),
    done: () => 'The service is forgotten.',
  }));

/** The queue and the id in the name of a saga. Only the queue can have slashes. */
export const sagaOf = (name) => [name.slice(0, Math.max(0, name.lastIndexOf('/'))), name.slice(name.lastIndexOf('/') + 1)];

const MENDS = {
  __proto__: null,
  // A key that holds no saga has no operation, and none of these mends it.
  saga_stuck: ({ object, details }) =>
    (details.operation ? [retrySaga, details.operation === 'action' ? cancelSaga : abandonSaga] : []).map((mend) => mend(...sagaOf(object))),
  saga_deleted: ({ object }) => [cancelSaga, retrySaga, abandonSaga].map((mend) => mend(...sagaOf(object))),
  query_paused: ({ object, summary }) => resumeQuery(object, summary),
  group_parked_events: ({ object }) => [
    settleParked(object, 'Replay', 'Replayed', 'The consumers get them again, with all attempts. Later events may have been processed already.'),
    settleParked(object, 'Drop', 'Dropped', 'The group never processes them; they stay in their stream.'),
  ],
  service_without_instances: ({ object, details }) => [
    details.maintenance && endMaintenance(object, details.maintenance),
    details.lost === 'true' && forgetService(object),
  ],
};

/** The buttons for a problem, if it has any. */
export const mends = (problem) => MENDS[problem.code]?.(problem);
