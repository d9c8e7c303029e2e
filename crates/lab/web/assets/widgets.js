// What the Data, Experiments and Simulator tabs have in common.

import { fill, h, list, set, text } from './dom.js';

/**
 * A tab. `build()` runs once. `show(...parts)` runs whenever the address becomes `#NAME/PARTS`,
 * where NAME is that of the element without `q-`, and `hide()` when it becomes another tab's.
 */
export class Pane extends HTMLElement {
  connectedCallback() {
    const route = () => {
      const [tab, ...parts] = location.hash.slice(1).split('?')[0].split('/');
      if (`q-${tab}` === this.localName) this.show?.(...parts);
      else this.hide?.();
    };
    this.build();
    addEventListener('hashchange', route);
    route();
  }
}

/** The part of the address after `?`. */
export const query = () => location.hash.split('?')[1] ?? '';

/** Makes the address name what a tab shows, unless the reader has left `place`. It adds no step for Back. */
export function setAddress(place, parameters) {
  if (`${location.hash.split('?')[0]}/`.startsWith(`${place}/`))
    history.replaceState(null, '', `${location.href.split('#')[0]}${place}${parameters && `?${parameters}`}`);
}

/** A button. `name` identifies it for tests. It does nothing while `enable` has turned it off. */
export function button(name, label, action, style) {
  // `data-once` ignores the second click of a double click, which may have been meant for another button.
  const onclick = ({ detail }) => void (element.ariaDisabled !== 'true' && !(detail > 1 && 'once' in element.dataset) && action());
  const element = h('button', { type: 'button', class: style, 'data-action': name, onclick }, label);
  return element;
}

/** Turns a button on or off. Unlike `disabled`, this lets it keep the keyboard's focus. */
export const enable = (element, on) => set(element, { 'aria-disabled': !on });

/** A form that stays on the page. */
export function form(attributes, submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return h('form', { ...attributes, onsubmit }, children);
}

/** A field for source text, in which Ctrl-Enter calls `run`. */
export function sourceField(attributes, run) {
  const onkeydown = (event) => {
    if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    run();
  };
  return h('textarea', { class: 'source-text', spellcheck: 'false', autocapitalize: 'off', onkeydown, ...attributes });
}

/** A control with its label above it. */
export const field = (label, control) => h('label', { class: 'labelled' }, h('span', {}, label), control);

/** A word in a colour: `good`, `warn`, `bad` or none. */
export const badge = (word, tone = '') => h('span', { class: `badge ${tone}` }, word);

/** "1 key" or "2 keys". */
export const count = (n, noun) => `${Number(n ?? 0).toLocaleString('en')} ${noun}${Number(n) === 1 ? '' : 's'}`;

/** A command to type. One click selects it. */
export const command = (line) => h('code', { class: 'shell-line' }, line);

/** Says that there is nothing to show, and which command changes that. */
export const nothing = (sentence, line) => h('div', { class: 'empty' }, h('p', {}, sentence), line && command(line));

const drawn = new WeakMap();

/** Like `fill`, but equal content stays in place, with its focus, selection and opened parts. */
export function refill(element, ...children) {
  const fresh = h('div', {}, children);
  if (drawn.get(element)?.isEqualNode(fresh)) return;
  drawn.set(element, fresh.cloneNode(true));
  fill(element, [...fresh.childNodes]);
}

/** A place for a message, which screen readers announce. `say()` without arguments clears it. */
export function statusLine() {
  const element = h('div', { role: 'status', class: 'status-line' });
  const say = (message, tone = '') => refill(element, message && h('p', { class: `notice ${tone}` }, message));
  return Object.assign(element, { say });
}

/**
 * A table. `draw(columns, rows)` changes only the cells that differ. A column is a title, or
 * `{title, numeric, change}`, where `change` marks one that has only buttons of changes; a row is `{id, cells}`.
 */
export function table(label) {
  const [head, body] = [h('tr'), h('tbody')];
  const attributes = { class: 'scroll records', role: 'group', 'aria-label': label, tabindex: 0, hidden: true };
  const element = h('div', attributes, h('table', {}, h('thead', {}, head), body));
  const style = (column) => (column.numeric ? 'num' : column.change ? 'changes' : null);
  element.draw = (columns, rows) => {
    element.hidden = rows.length === 0;
    refill(
      head,
      columns.map((column) => h('th', { scope: 'col', class: style(column) }, column.title ?? column)),
    );
    const create = () =>
      h(
        'tr',
        {},
        columns.map((column) => h('td', { class: style(column), 'data-label': column.title ?? column })),
      );
    list(
      body,
      rows,
      (row) => row.id,
      create,
      (tr, row) => row.cells.forEach((cell, at) => refill(tr.cells[at], cell)),
    );
  };
  return element;
}

/** A table with `length` rows on a page. `draw(columns, items, cells)` calls `cells(item)` for those that are shown. */
export function pagedTable(label, length) {
  const rows = table(label);
  let [page, last] = [0, []];
  const turn = (by) => () => {
    page += by;
    draw(...last);
    rows.scrollTop = 0;
  };
  const [back, forth] = [button('previous', 'Previous', turn(-1), 'small'), button('next', 'Next', turn(1), 'small')];
  const number = h('span', { class: 'muted' });
  const pager = h('div', { class: 'row pager', hidden: true }, back, number, forth);
  function draw(columns, items, cells) {
    last = [columns, items, cells];
    const pages = Math.max(1, Math.ceil(items.length / length));
    page = Math.min(page, pages - 1);
    rows.draw(
      columns,
      items.slice(page * length, (page + 1) * length).map((item, id) => ({ id, cells: cells(item) })),
    );
    pager.hidden = pages === 1;
    enable(back, page > 0);
    enable(forth, page < pages - 1);
    text(number, `Page ${page + 1} of ${pages}`);
  }
  return Object.assign(h('div', {}, rows, pager), { draw });
}
