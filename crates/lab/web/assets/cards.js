// One card for each node, with its numbers and the buttons for its faults.

import { duration, h, list, number, set, text } from './dom.js';
import { isUp, nameOf } from './events.js';
import { byId, byPosition, icon } from './parts.js';

const FAULTS = [
  { id: 'kill', label: 'Kill', hint: 'Kill the process; it starts again when the fault ends' },
  { id: 'pause', label: 'Pause', hint: 'Freeze the process, as a long garbage collection does' },
  { id: 'restart', label: 'Restart', hint: 'Kill the process and start it again at once' },
  { id: 'isolate', label: 'Isolate', hint: 'Cut all links to the other nodes; clients still reach it' },
  { id: 'slow_disk', label: 'Slow disk', hint: 'Delay each sync of the log' },
  { id: 'clock', label: 'Clock', hint: 'Shift the clock' },
];

/** The numbers of a card as label, value and explanation. A live card keeps its size without them. */
function figures(node, live) {
  const measured = (value, format) => (value === undefined || !isUp(node) ? '–' : format(value));
  const raft = [
    ['Log', number(node.last), 'The index of the last entry of its log'],
    ['Commit', number(node.commit), 'It knows that the entries up to this index are committed'],
    ['Applied', number(node.applied), 'Its data contains the entries up to this index'],
  ];
  const disk = ['Disk', measured(node.disk_ms, duration), 'How long a sync of its log takes'];
  const load = ['Load', measured(node.load, (rate) => `${number(Math.round(rate))}/s`), 'Its requests per second'];
  const leader = ['Leader', node.leader && isUp(node) ? `n${node.leader}` : '–', 'The leader that it knows'];
  return [...(node.name ? [] : raft), (live || node.disk_ms >= 0) && disk, (live || node.load >= 0) && load, live && leader].filter(Boolean);
}

function showPairs(parent, pairs) {
  list(
    parent,
    pairs,
    byPosition,
    () => h('div', {}, h('dt'), h('dd')),
    (pair, [label, value, title]) => {
      text(set(pair, { title }).firstChild, label);
      text(pair.lastChild, value);
    },
  );
}

function createCard(node) {
  const header = h('header', {}, h('h3'), h('span', { class: 'badge' }, icon('leader'), h('span')), h('span', { class: 'node-term' }));
  const parts = [h('dl', { class: 'node-figures' }), h('div', { class: 'node-faults' }), h('dl', { class: 'node-details' })];
  return h('article', { class: 'panel node', 'data-node': node.id }, header, parts);
}

export class Cards {
  element = h('section', { class: 'stage-cards', 'aria-label': 'Nodes' });
  #stage;

  constructor(stage) {
    this.#stage = stage;
  }

  update({ scene, nodes, faults }) {
    set(this.element, { hidden: !nodes.length });
    list(this.element, nodes, byId, createCard, (card, node) => {
      const [header, numbers, buttons, details] = card.children;
      const [name, role, term] = header.children;
      set(card, { 'data-role': node.role, 'aria-label': nameOf(node) });
      text(name, nameOf(node));
      text(set(role, { hidden: !node.role }).lastChild, node.role);
      text(term, node.name ? '' : `term ${node.term}`);
      showPairs(numbers, figures(node, scene.start.source === 'live'));
      showPairs(details, Object.entries(node.details));
      this.#showButtons(buttons, node, faults);
    });
  }

  /** A button stays pressed while its fault lasts, and pressing it again ends the fault. */
  #showButtons(parent, node, faults) {
    const { lab } = this.#stage;
    const create = ({ id, label }) => h('button', { class: 'small', 'data-fault': id, 'aria-label': `${label} ${nameOf(node)}` }, label);
    list(parent, lab && node.role !== 'removed' ? FAULTS : [], byId, create, (button, { id, hint }) => {
      const active = faults.filter((fault) => fault.kind === id && fault.nodes.includes(node.id));
      set(button, {
        'aria-pressed': active.length > 0,
        title: active.length ? 'End this fault' : hint,
        onclick: () => (active.length ? lab.end(active) : lab.inject(id, { node: node.id })),
      });
    });
  }
}
