// The matrix of directed links: a row sends, a column receives. It is one stop for the Tab key.

import { fill, h, set, text } from './dom.js';
import { describe, nameOf } from './events.js';
import { legend, panel } from './parts.js';

/** The symbol and the name of each state. */
const STATES = { ok: ['→', 'no fault'], cut: ['×', 'cut'], delay: ['…', 'delayed'], lossy: ['~', 'unreliable'] };
const MOVES = { ArrowLeft: [0, -1], ArrowRight: [0, 1], ArrowUp: [-1, 0], ArrowDown: [1, 0] };

export class Links {
  #stage;
  #shape;
  /** Rows of cells, with null on the diagonal. */
  #cells = [];
  #table = h('table', { 'aria-label': 'Links from the node of a row to the node of a column' });
  #kind = 'cut';
  #note = h('p', { class: 'muted' }, 'Only injected faults appear here. Messages shows what really flows.');
  #tools = h('div', { class: 'row', role: 'group', 'aria-label': 'What a click on a link does' }, h('span', { class: 'muted' }, 'Click to'));

  constructor(stage) {
    this.#stage = stage;
    for (const kind of ['cut', 'delay']) {
      const onclick = () => {
        this.#kind = kind;
        stage.refresh();
      };
      this.#tools.append(h('button', { class: 'small', 'data-tool': kind, onclick }, kind));
    }
    const symbols = Object.entries(STATES).map(([state, [symbol, name]]) => [h('b', { class: `link-${state}` }, symbol), name]);
    this.element = panel('Links', this.#tools, this.#table, legend(symbols), this.#note);
  }

  update({ members, link }) {
    const { lab } = this.#stage;
    set(this.element, { hidden: members.length < 2 });
    set(this.#tools, { hidden: !lab });
    set(this.#note, { hidden: Boolean(lab) });
    for (const tool of this.#tools.querySelectorAll('button')) set(tool, { 'aria-pressed': tool.dataset.tool === this.#kind });
    const shape = `${members.map(nameOf)} ${!lab}`;
    if (shape !== this.#shape) this.#build(members, lab);
    this.#shape = shape;
    members.forEach(({ id: from }, row) =>
      members.forEach(({ id: to }, column) => {
        if (from === to) return;
        const { state, faults } = link(from, to);
        const [symbol, name] = STATES[state];
        const action = lab ? [faults.length ? 'Press to restore' : `Press to ${this.#kind}`] : [];
        const label = [`n${from} to n${to}: ${name}`, ...faults.slice(0, 3).map(describe), ...action].join('. ');
        const onclick = lab && (() => (faults.length ? lab.end(faults) : lab.inject(this.#kind, { from, to })));
        set(text(this.#cells[row][column], symbol), { 'data-state': state, 'aria-label': label, title: label, onclick });
      }),
    );
  }

  #build(members, lab) {
    this.#cells = members.map((from, row) =>
      members.map((to, column) => {
        if (from === to) return null;
        const name = { 'data-link': `${from.id}-${to.id}` };
        if (!lab) return h('span', { ...name, role: 'img' });
        return h('button', { ...name, onfocus: ({ target }) => this.#makeTabStop(target), onkeydown: (event) => this.#move(event, row, column) });
      }),
    );
    const heading = (scope, word, node) => h('th', { scope }, members.length < 6 && word, nameOf(node));
    const rows = members.map((node, row) =>
      h(
        'tr',
        {},
        heading('row', 'from ', node),
        this.#cells[row].map((cell) => h('td', {}, cell)),
      ),
    );
    const head = h(
      'tr',
      {},
      h('td', {}, members.length >= 6 && 'to'),
      members.map((node) => heading('col', 'to ', node)),
    );
    fill(set(this.#table, { role: lab ? 'grid' : null }), h('thead', {}, head), h('tbody', {}, rows));
    if (lab) this.#makeTabStop(this.#cells[0]?.[1]);
  }

  #makeTabStop(chosen) {
    for (const cell of this.#cells.flat()) if (cell) cell.tabIndex = cell === chosen ? 0 : -1;
  }

  #move(event, row, column) {
    if (!MOVES[event.key]) return;
    event.preventDefault();
    const [down, right] = MOVES[event.key];
    const at = (distance) => this.#cells[row + distance * down]?.[column + distance * right];
    // With two nodes, the two links share neither a row nor a column.
    (this.#cells.length === 2 ? this.#cells[column][row] : (at(1) ?? at(2)))?.focus();
  }
}
