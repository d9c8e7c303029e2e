// Edits a plan: its faults as a form, and all of it as text. The text is the only state.

import { announce, fill, h, set, text } from './dom.js';
import { FAULTS, parse, splice, withKind, withSettings } from './plan.js';
import { button, count, enable, nothing, sourceField } from './widgets.js';

/** The most faults that the form shows. */
const FAULTS_MAX = 200;

/** How many changes can be undone. */
const UNDO_MAX = 50;

const NODES_MAX = 9;
const DISK_FAULTS = [
  ['write', 'a write'],
  ['sync', 'a sync'],
  ['sync_directory', 'a directory sync'],
  ['full', 'a full disk'],
];

/** The words before and after a number. */
const NUMBERS = {
  at_ms: ['at', 'ms'],
  for_ms: ['for', 'ms'],
  by_ms: ['by', 'ms'],
  up_to_ms: ['up to', 'ms'],
  percent: ['share', '%'],
  after: ['after', 'operations'],
  faults_until_ms: ['Faults end at', 'ms'],
};

/** The word before a node. */
const NODES = { node: 'node', from: 'from', to: 'to', a: 'between', b: 'and' };

function select(name, options, value, change) {
  const onchange = ({ target }) => change(options[target.selectedIndex][0]);
  if (!options.some(([option]) => option === value)) options = [...options, [value, String(value)]];
  return h(
    'select',
    { name, onchange },
    options.map(([option, title]) => h('option', { value: option, selected: option === value }, title)),
  );
}

function checkbox(label, checked, change) {
  return h('label', {}, h('input', { type: 'checkbox', checked, onchange: ({ target }) => change(target.checked) }), label);
}

/** The control for one field of a line. `nodes` are pairs of a number and a title. */
function control(name, value, nodes, change) {
  if (name in NODES) return h('label', {}, NODES[name], select(name, nodes, value, change));
  if (name === 'kind') return h('label', {}, 'on', select(name, DISK_FAULTS, value, change));
  if (name === 'silent') return checkbox('silently', Boolean(value), change);
  if (name in NUMBERS) {
    const onchange = ({ target }) => target.reportValidity() && change(target.valueAsNumber);
    const bounds = { min: name === 'by_ms' ? null : 0, max: name === 'percent' ? 100 : null };
    return h('label', {}, NUMBERS[name][0], h('input', { type: 'number', name, value, required: true, ...bounds, onchange }), NUMBERS[name][1]);
  }
  const chosen = new Set([value ?? []].flat());
  const boxes = nodes.map(([id, title]) =>
    checkbox(title, chosen.has(id), (on) => {
      chosen[on ? 'add' : 'delete'](id);
      change([...chosen].sort());
    }),
  );
  return h('span', { class: 'plan-nodes', role: 'group', 'aria-label': name }, boxes);
}

/** "3 nodes, 2 faults, 40 operations". */
export function describe({ settings, faults, operations }) {
  return `${count(settings.entry.nodes, 'node')}, ${count(faults.length, 'fault')}, ${count(operations.length, 'operation')}`;
}

export class PlanEditor {
  text = '';
  /** The parsed text; null if it is malformed. */
  plan = null;
  #problem;
  #earlier = [];

  /** `changed()` is called after each change, `run()` for Ctrl-Enter, and `seek(t)` to show a time. */
  constructor({ changed, run, seek }) {
    Object.assign(this, { changed, seek });
    const take = () => this.load(this.source.value);
    this.source = sourceField({ name: 'plan', rows: 14, wrap: 'off', 'aria-label': 'The plan as JSON lines', onchange: take }, () => {
      take();
      run();
    });
    this.summary = h('span', { class: 'muted', 'data-part': 'size' });
    this.settings = h('span', { class: 'row plan-fields grow' });
    this.faults = h('div', { class: 'plan-faults scroll' });
    this.add = button('add', 'Add a fault', () => this.#add());
    this.undo = button('undo', 'Undo', () => this.load(this.#earlier.pop(), false));
    this.modes = [button('as-form', 'Faults', () => this.#showText(false)), button('as-text', 'Text', () => this.#showText(true))];
    this.element = h(
      'details',
      { class: 'panel plan', hidden: true },
      h('summary', {}, h('strong', {}, 'Change the plan'), ' ', this.summary),
      h('div', { class: 'stack' }, h('div', { class: 'row' }, this.modes, this.settings, this.undo, this.add), this.faults, this.source),
    );
    this.#showText(false);
  }

  /** Replaces the plan. */
  load(content, undoable) {
    this.#store(content, undoable);
    this.element.hidden = false;
    this.#draw();
  }

  /** Replaces the text but not the form, which already shows the change and has the focus. */
  #store(content, undoable = true) {
    if (undoable && this.text && content !== this.text) this.#earlier = [...this.#earlier, this.text].slice(-UNDO_MAX);
    this.text = this.source.value = content;
    try {
      this.plan = parse(content);
    } catch (error) {
      this.plan = null;
      this.#problem = error.message;
    }
    text(this.summary, this.plan ? describe(this.plan) : this.#problem);
    enable(this.undo, this.#earlier.length);
    enable(this.add, this.plan);
    this.changed();
  }

  #showText(on) {
    this.source.hidden = !on;
    this.faults.hidden = on;
    this.modes.forEach((mode, at) => set(mode, { 'aria-pressed': Boolean(at) === on }));
  }

  #draw() {
    if (!this.plan) {
      fill(this.settings);
      fill(this.faults, nothing(`Correct the text: ${this.#problem}`));
      return;
    }
    const { nodes, faults_until_ms: until } = this.plan.settings.entry;
    const configure = (changes) => {
      this.#store(withSettings(this.text, changes));
      this.#drawFaults();
    };
    const sizes = Array.from({ length: NODES_MAX }, (_, at) => [at + 1, at + 1]);
    fill(
      this.settings,
      h(
        'label',
        {},
        'Nodes',
        select('nodes', sizes, nodes, (size) => configure({ nodes: size })),
      ),
      control('faults_until_ms', until, [], (ms) => configure({ faults_until_ms: ms })),
    );
    this.#drawFaults();
  }

  #drawFaults() {
    const { faults } = this.plan;
    fill(
      this.faults,
      faults.slice(0, FAULTS_MAX).map((line, position) => this.#row(line, position)),
      faults.length > FAULTS_MAX && nothing(`The text has ${count(faults.length - FAULTS_MAX, 'more fault')}.`),
      !faults.length && nothing('This plan has no faults.'),
    );
  }

  #row({ index, entry }, position) {
    const settings = this.plan.settings.entry;
    const nodes = Array.from({ length: Math.min(settings.nodes, NODES_MAX) + 1 }, (_, id) => [id, id ? `n${id}` : 'leader']);
    const name = `fault ${position + 1}`;
    const bar = h('i');
    const place = () => {
      bar.style.left = `${(100 * entry.at_ms) / settings.faults_until_ms}%`;
      bar.style.width = `${(100 * (entry.for_ms ?? 0)) / settings.faults_until_ms}%`;
    };
    const save = (changed) => {
      entry = changed;
      this.#store(splice(this.text, index, 1, entry));
      place();
    };
    const input = (field) => control(field, entry[field], nodes, (value) => save({ ...entry, [field]: value }));
    const inputs = () => Object.keys(FAULTS[entry.fault]?.[1] ?? {}).map(input);
    const fields = h('span', { class: 'row plan-values' }, inputs());
    const kind = select(
      'fault',
      Object.entries(FAULTS).map(([fault, [title]]) => [fault, title]),
      entry.fault,
      (fault) => {
        if (Object.hasOwn(FAULTS, fault)) save(withKind(entry, fault));
        fill(fields, inputs());
      },
    );
    const remove = () => {
      this.load(splice(this.text, index, 1));
      (this.faults.children[position]?.querySelector('[data-action=remove]') ?? this.add).focus();
      announce(`Removed ${name}.`);
    };
    place();
    return h(
      'div',
      { class: 'row plan-fields', role: 'group', 'aria-label': name },
      input('at_ms'),
      set(kind, { 'aria-label': 'Kind' }),
      fields,
      set(
        button('seek', bar, () => this.seek(entry.at_ms), 'small plan-span'),
        { 'aria-label': `Show the time of ${name}`, title: 'Show this time' },
      ),
      set(button('remove', 'Remove', remove, 'small quiet danger'), { 'aria-label': `Remove ${name}` }),
    );
  }

  #add() {
    const { index, entry } = this.plan.settings;
    this.load(splice(this.text, index + 1, 0, withKind({ at_ms: Math.floor(entry.faults_until_ms / 2) }, 'kill')));
    this.#showText(false);
    this.faults.querySelector('input').focus();
  }
}
