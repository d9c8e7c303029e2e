// <q-data>: what the cluster stores, at the addresses of address.js. It reads only while it is
// visible, and writes only through change.js.

import { address, changed, go, here } from './address.js';
import { permitFailed, readPermit } from './change.js';
import { NAV, VIEWS } from './data-views.js';
import { fill, h, set } from './dom.js';
import { Listing } from './listing.js';
import { sqlView } from './sql.js';
import { printable } from './values.js';
import { Pane, button } from './widgets.js';

const ALL = { ...VIEWS, sql: { title: 'SQL', view: sqlView } };

/** How long after the last keystroke a filter applies, in milliseconds. */
const TYPING_MS = 200;

/** How often the viewer's rights are asked for again while they are unknown, in milliseconds. */
const PERMIT_MS = 5000;

/** A listing whose page is the parameter `name` of the address, unless its source names another. */
function paged(listing, name) {
  const { cursor = name, turning } = listing.source;
  listing.onturn = (page) => go(changed({ ...turning, [cursor]: page }));
  return { listing, show: (subject, { [cursor]: page, ...parameters }) => listing.show(subject, parameters, page || undefined) };
}

/** A list with a filter, beside the details of the opened item. */
function listView(name) {
  const source = ALL[name];
  /** The parameters of the list, which stay when an item is opened or closed. */
  let own = {};
  const implied = (item) => (item && source.prefixOf?.(item, own)) || '';
  const to = (item, changes) => {
    const { prefix, ...rest } = { ...own, ...changes };
    return address(name, item, { prefix: prefix !== implied(item) && prefix, ...rest });
  };
  const items = paged(new Listing(source, source.title, '', source.detail || source.filter !== false ? to : undefined), 'page');
  const { heading, element: panel } = items.listing;
  let timer, typedAddress;
  const filter = h('input', { type: 'search', placeholder: 'Filter by prefix', 'aria-label': `Filter ${name} by prefix`, spellcheck: 'false' });
  const apply = () => {
    if (!filter.checkVisibility()) return;
    // An opened key implies its folder, so an empty filter closes it.
    const target = !filter.value && implied(here().item) ? to('', { prefix: '', page: null }) : changed({ prefix: filter.value, page: null });
    // One word is one step of the history.
    go(target, location.hash === typedAddress);
    typedAddress = location.hash;
  };
  filter.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(apply, TYPING_MS);
  };
  if (source.action) heading.after(source.action(() => own.prefix));
  if (source.filter !== false) heading.after(filter);
  if (source.detail) panel.append(h('p', { class: 'hint muted' }, source.detail.hint));
  const side = h('div', { 'data-part': 'detail', class: 'stack' });
  const close = () => {
    (items.listing.mark() ?? heading).focus();
    go(to(''));
  };
  let [opened, details] = ['', []];
  const build = (item) => {
    const { title, also } = source.detail;
    details = item ? [paged(new Listing(source.detail, `${title} ${printable(item)}`, item), 'at')] : [];
    if (item && also) details.push(paged(new Listing(also, also.title, item), 'also'));
    fill(
      side,
      details.map(({ listing }) => listing.element),
    );
    details[0]?.listing.heading.after(button('close', 'Close', close, 'small'));
    details[0]?.listing.heading.focus();
  };
  side.onkeydown = (event) => void (event.key === 'Escape' && !event.target.matches('input, select') && close());
  set(panel, { 'data-part': 'list' });
  return {
    element: source.detail ? h('div', { class: 'data-split' }, panel, side) : panel,
    /** Opens an item, or none; returns the listings that are now visible. */
    open(item, { prefix, page, flat, ...parameters }) {
      own = { flat, page };
      own.prefix = prefix ?? implied(item);
      if (location.hash !== typedAddress) [filter.value, typedAddress] = [own.prefix, null];
      if (!source.detail) item = '';
      if (item !== opened) build((opened = item));
      items.show(source.filter === false ? '' : own.prefix, { flat, page, ...(!source.detail && parameters) });
      items.listing.mark();
      for (const detail of details) detail.show(item, parameters);
      return [items, ...details].map(({ listing }) => listing);
    },
  };
}

customElements.define(
  'q-data',
  class extends Pane {
    #views = new Map();
    #visible = [];
    #current;
    #timer;

    build() {
      const anchor = (name) => ALL[name] && h('a', { href: address(name) }, ALL[name].title);
      const others = Object.keys(ALL).filter((name) => !Object.values(NAV).flat().includes(name));
      const groups = Object.entries(NAV).map(([title, names], at, { length }) =>
        h('div', {}, h('h3', {}, title), [...names, ...(at === length - 1 ? others : [])].map(anchor)),
      );
      this.nav = h('nav', { class: 'data-kinds', 'aria-label': 'Kinds of data' }, groups);
      this.permit = h('p', { class: 'permit muted' });
      this.automatic = h('input', { type: 'checkbox', name: 'automatic', checked: true });
      this.body = h('div');
      fill(
        this,
        h('h2', { class: 'sr-only' }, 'Data'),
        this.nav,
        h(
          'div',
          { class: 'row data-tools' },
          this.permit,
          h('label', { class: 'row muted' }, this.automatic, 'Refresh automatically'),
          button('refresh', 'Refresh', () => this.#refresh(), 'small'),
        ),
        this.body,
      );
      addEventListener('data-changed', () => this.#refresh());
      document.addEventListener('visibilitychange', () => this.#current?.follow?.(!document.hidden));
      setInterval(() => this.#current && !document.hidden && permitFailed() && readPermit(this.permit), PERMIT_MS);
    }

    show() {
      this.hide();
      const { view: wanted, item, parameters } = here();
      if (wanted === 'documents') return go(address('configuration', item, parameters), true);
      const name = Object.hasOwn(ALL, wanted) ? wanted : 'keys';
      for (const link of this.nav.querySelectorAll('a')) set(link, { 'aria-current': link.hash === address(name) ? 'page' : null });
      // In a narrow window the links are one row.
      this.nav.scrollLeft = this.nav.querySelector('[aria-current]').offsetLeft - this.nav.clientWidth / 3;
      if (!this.#views.has(name)) this.#views.set(name, ALL[name].view?.() ?? listView(name));
      const view = (this.#current = this.#views.get(name));
      if (!view.element.isConnected) fill(this.body, view.element);
      this.#visible = view.open(item, parameters);
      view.follow?.(true);
      this.#refresh();
      this.#timer = setInterval(() => {
        for (const listing of document.hidden ? [] : this.#visible) if (this.automatic.checked || listing.parameters.live) listing.tick();
      }, 250);
    }

    hide() {
      clearInterval(this.#timer);
      this.#current?.follow?.(false);
      this.#current = null;
      this.#visible.forEach((listing) => listing.stop());
    }

    #refresh() {
      if (!this.#current) return;
      readPermit(this.permit);
      this.#visible.forEach((listing) => listing.refresh());
    }
  },
);
