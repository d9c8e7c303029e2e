// The ends of the logs, side by side. As in the Raft paper, a box is an entry and shows its term.

import { h, list, set, text } from './dom.js';
import { nameOf } from './events.js';
import { byId, byPosition, legend, panel, watchWidth } from './parts.js';
import { countWhile } from './scene.js';

/** The least width of a column in pixels, without and with the commands. */
const NARROW = 36;
const WIDE = 120;

/** Chooses at most `count` indexes so that the end of each log is visible, however far apart. */
function chooseIndexes(members, count) {
  const chosen = new Set();
  for (let depth = 1; depth <= count; depth++) {
    for (const { log } of members) if (log.length >= depth && chosen.size < count) chosen.add(log.at(-depth)[0]);
  }
  return [...chosen].sort((a, b) => a - b);
}

export class Logs {
  #width = 600;
  /** Whether the reader wants to see the commands; undefined before the first choice. */
  #wanted;
  #commands = h('button', { class: 'small' }, 'Commands');
  #head = h('div', { class: 'log-cells' });
  #rows = h('div', { role: 'rowgroup' });

  constructor(stage) {
    const box = (state) => h('i', { class: 'log-key', 'data-entry': state });
    const key = legend([['A box shows its term'], [box('committed'), 'committed'], [box('uncommitted'), 'uncommitted']]);
    const head = h('div', { class: 'log-row', role: 'row' }, h('span', { role: 'columnheader' }, 'index'), this.#head);
    const table = h('div', { role: 'table', 'aria-label': 'The last entries of each log' }, head, this.#rows);
    this.element = panel('Logs', h('div', { class: 'row' }, key, this.#commands), table);
    this.#commands.onclick = () => {
      this.#wanted = this.#commands.getAttribute('aria-pressed') !== 'true';
      stage.refresh();
    };
    watchWidth(this.#head, (width) => {
      this.#width = width;
      stage.refresh();
    });
  }

  update({ scene, members }) {
    set(this.element, { hidden: !members.length });
    const wide = this.#wanted ?? (scene.steps.length > 0 && this.#width >= 4 * WIDE);
    set(this.#commands, { 'aria-pressed': wide });
    const count = Math.max(1, Math.min(24, Math.floor(this.#width / (wide ? WIDE : NARROW))));
    const indexes = chooseIndexes(members, count);
    const columns = Array.from({ length: count }, (_, at) => ({ index: indexes[at], gap: indexes[at] > indexes[at - 1] + 1 }));
    list(
      this.#head,
      columns,
      byPosition,
      () => h('span', { role: 'columnheader' }),
      (cell, { index, gap }) => {
        text(set(cell, { 'data-gap': gap }), index === undefined ? '' : wide || index < 10_000 ? index : `…${String(index).slice(-3)}`);
      },
    );
    const createRow = (node) => h('div', { class: 'log-row', role: 'row' }, h('b', { role: 'rowheader' }, nameOf(node)), h('div', { class: 'log-cells' }));
    list(this.#rows, members, byId, createRow, (row, node) => {
      list(
        row.lastChild,
        columns,
        byPosition,
        () => h('span', { role: 'cell' }),
        (cell, column) => showEntry(cell, scene, node, column, wide),
      );
    });
  }
}

/** Finds an entry in the node's last report, or else in the one in which it was first committed. */
function findEntry(scene, node, index) {
  const within = (report) => report?.log.find((entry) => entry[0] === index);
  const entry = within(node);
  if (entry || !(index <= node.commit)) return entry;
  const track = scene.nodes.get(node.id);
  return within(track[countWhile(track, (report) => report.seq < node.seq && report.commit < index)]);
}

/** An entry that the node has, but has never reported, is a blank box. */
function showEntry(cell, scene, node, { index, gap }, wide) {
  const entry = findEntry(scene, node, index);
  const [, term, command] = entry ?? [];
  const state = entry || index <= node.last ? (index <= node.commit ? 'committed' : 'uncommitted') : null;
  const title = state && `Entry ${index}, ${state}${entry ? `, term ${term}: ${command}` : ', not sampled'}`;
  set(cell, { 'data-entry': state, 'data-hue': entry && term % 4, 'data-gap': gap, title, 'aria-label': title });
  text(cell, !entry ? '' : wide ? `${term} · ${command}` : term);
}
