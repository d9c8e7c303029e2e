// <q-data>: what the cluster stores, at `#data/VIEW/NAME`. It reads only while it is visible, and
// writes only through change.js.

import { permitFailed, readPermit } from './change.js';
import { VIEWS } from './data-views.js';
import { fill, h, set } from './dom.js';
import { Listing } from './listing.js';
import { sqlView } from './sql.js';
import { fromAddress, printable } from './values.js';
import { Pane, button, nothing } from './widgets.js';

/** How long after the last keystroke a filter applies, in milliseconds. */
const TYPING_MS = 200;

/** How often the viewer's rights are asked for again while they are unknown, in milliseconds. */
const PERMIT_MS = 5000;

/** A list with a filter, beside the details of the opened item. */
function listView(name) {
  const source = VIEWS[name];
  const items = new Listing(source, source.title, '', `#data/${name}/`);
  let timer;
  const oninput = ({ target }) => {
    clearTimeout(timer);
    timer = setTimeout(() => items.filter(target.value), TYPING_MS);
  };
  if (source.action) items.heading.after(source.action());
  if (source.filter !== false)
    items.heading.after(
      h('input', { type: 'search', placeholder: 'Filter by prefix', 'aria-label': `Filter ${name} by prefix`, spellcheck: 'false', oninput }),
    );
  if (!source.detail) return { element: set(items.element, { 'data-part': 'list' }), open: () => [items] };
  const side = h('div', { 'data-part': 'detail' });
  const close = () => {
    (items.mark() ?? items.heading).focus();
    location.hash = `data/${name}`;
  };
  return {
    element: h('div', { class: 'data-split' }, set(items.element, { 'data-part': 'list' }), side),
    /** Opens an item, or none; returns the listings that are now visible. */
    open(item) {
      items.mark();
      if (!item) {
        fill(side, nothing(source.detail.hint));
        return [items];
      }
      const detail = new Listing(source.detail, `${source.detail.title} ${printable(item)}`, item);
      detail.heading.after(button('close', 'Close', close, 'small'));
      fill(side, set(detail.element, { onkeydown: (event) => void (event.key === 'Escape' && close()) }));
      detail.heading.focus();
      return [items, detail];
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
      const titles = Object.entries({ ...VIEWS, sql: { title: 'SQL' } });
      this.permit = h('p', { class: 'permit muted' });
      this.links = titles.map(([name, { title }]) => h('a', { href: `#data/${name}` }, title));
      this.automatic = h('input', { type: 'checkbox', name: 'automatic', checked: true });
      this.body = h('div');
      fill(
        this,
        h('h2', { class: 'sr-only' }, 'Data'),
        h('nav', { class: 'data-kinds', 'aria-label': 'Kinds of data' }, this.links),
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

    show(name, ...item) {
      this.hide();
      if (name !== 'sql' && !Object.hasOwn(VIEWS, name)) name = 'keys';
      for (const link of this.links) set(link, { 'aria-current': link.hash === `#data/${name}` ? 'page' : null });
      if (!this.#views.has(name)) this.#views.set(name, name === 'sql' ? sqlView() : listView(name));
      const view = (this.#current = this.#views.get(name));
      if (!view.element.isConnected) fill(this.body, view.element);
      this.#visible = view.open(fromAddress(item.join('/')));
      view.follow?.(true);
      this.#refresh();
      this.#timer = setInterval(() => {
        if (this.automatic.checked && !document.hidden) this.#visible.forEach((listing) => listing.tick());
      }, 500);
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
