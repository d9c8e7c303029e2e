// A table that reads a source (data-views.js) page by page. Reads are linearizable. If they get no
// answer, the table shows one node's local state with a warning, so it is useful without a quorum.

import { rpc } from './api.js';
import { h, list, set, text } from './dom.js';
import { encode, printable, toAddress } from './values.js';
import { button, enable, nothing, refill, statusLine, table } from './widgets.js';

/** How long a linearizable read may take before a stale one is tried, in milliseconds. */
const STALE_FALLBACK_MS = 1500;

/** The shortest pause between automatic refreshes, in milliseconds. */
const REFRESH_MS = 2000;

/** Large pages are refreshed less often, so that they take at most this many bytes per millisecond. */
const BYTES_PER_MS = 100;

/** Changes only the parts of a summary that differ, so that the others keep the focus. */
function redraw(element, summary) {
  const parts = [summary].flat().filter(Boolean);
  list(
    element,
    parts,
    (_, at) => at,
    () => h('div'),
    (place, part) => refill(place, part),
  );
}

const STALE = 'No quorum has confirmed this. It is the state of one node and may be out of date.';

/** The rows of a page. */
export const PAGE = 25;

export const numeric = (title) => ({ title, numeric: true });

/** A row that can be opened. */
export const named = (name, ...cells) => ({ name: encode(name), cells });

/** A remark below the content of a cell. */
export const aside = (...parts) => h('small', {}, parts.flat().filter(Boolean).join(' · '));

/** A link to an item of another view. */
export const link = (view, name, bytes = encode(name)) => h('a', { class: 'mono', href: `#data/${view}/${toAddress(bytes)}` }, printable(bytes));

/** Values with their labels. Those that are absent are left out. */
export function facts(values) {
  const present = Object.entries(values).filter(([, value]) => value != null);
  return h(
    'dl',
    { class: 'facts' },
    present.map(([label, value]) => h('div', {}, h('dt', {}, label), h('dd', {}, value))),
  );
}

/** A page of a list that the node returns as a whole. */
export const slice = (all, from = 0, length = PAGE) => ({ rows: all.slice(from, from + length), next: from + length < all.length && from + length });

export class Listing {
  /** The cursors of the pages after the first, up to the shown one. */
  #cursors = [];
  #next;
  #reading;
  #due = 0;

  /** `link` is the address to which the name of a row is added. */
  constructor(source, heading, subject = '', link) {
    Object.assign(this, { source, subject, link });
    this.table = table(heading);
    this.status = statusLine();
    this.summary = h('div', { class: 'summary stack' });
    this.empty = h('div', {}, nothing('Reading…'));
    this.note = h('span', { class: 'muted grow' });
    this.back = button('previous', 'Previous', () => this.#turn(this.#cursors.slice(0, -1)), 'small');
    this.forth = button('next', 'Next', () => this.#turn([...this.#cursors, this.#next]), 'small');
    this.number = h('span', { class: 'muted', 'aria-live': 'polite' });
    this.pager = h('span', { class: 'row', hidden: true }, this.back, this.number, this.forth);
    this.heading = h('h3', { tabindex: -1 }, heading);
    this.element = h(
      'section',
      { class: 'panel listing', 'aria-label': heading },
      h('header', {}, this.heading),
      this.status,
      this.summary,
      this.table,
      this.empty,
      h('footer', { class: 'row' }, this.note, this.pager),
    );
  }

  /** Shows the first page of the names with this prefix. */
  filter(prefix) {
    this.subject = prefix;
    this.#turn([]);
  }

  /** Refreshes the page if that is due. */
  tick() {
    if (performance.now() >= this.#due) this.refresh();
  }

  /** Cancels the read in flight. */
  stop() {
    this.#reading?.abort();
  }

  /** Marks the link to the opened row, and returns it. */
  mark() {
    for (const link of this.table.querySelectorAll('a')) set(link, { 'aria-current': link.hash === location.hash || null });
    return this.table.querySelector('[aria-current]');
  }

  /** Reads the page again. */
  async refresh() {
    this.stop();
    const { signal } = (this.#reading = new AbortController());
    this.#due = Infinity;
    let bytes = 0;
    let answered, confirmed, fallback;
    const read = async (stale) => {
      const call = async (method, request) => {
        const response = await rpc(`quorate.${method}`, { stale, ...request }, signal);
        answered = true;
        bytes += JSON.stringify(response).length;
        return response;
      };
      const page = await this.source.read(call, this.subject, this.#cursors.at(-1));
      if (signal.aborted || confirmed) return;
      confirmed = !stale;
      this.#draw(page);
      this.status.say(stale && STALE, 'warn');
    };
    const report = (error) => {
      if (signal.aborted || confirmed) return;
      // What was deleted must not stay, with its buttons.
      if (error.status === 404) this.#draw({ rows: [] });
      refill(this.empty);
      this.status.say(error.message, 'bad');
    };
    const fallBack = () => (fallback ??= read(true).catch(report));
    const timer = setTimeout(() => answered || fallBack(), STALE_FALLBACK_MS);
    await read(false).catch((error) => (error.status >= 500 ? fallBack() : report(error)));
    clearTimeout(timer);
    if (!signal.aborted) this.#due = performance.now() + Math.max(REFRESH_MS, bytes / BYTES_PER_MS);
  }

  #turn(cursors) {
    this.#cursors = cursors;
    enable(this.forth, false);
    this.refresh();
  }

  #draw({ rows, next, summary, note = '' }) {
    redraw(this.summary, summary);
    const anchor = (name) => h('a', { class: 'mono', href: this.link + toAddress(name) }, printable(name));
    this.table.draw(
      this.source.columns,
      rows.map((row) => (row.name ? { id: row.name, cells: [anchor(row.name), ...row.cells] } : row)),
    );
    this.mark();
    const earlier = this.#cursors.length;
    let { empty } = this.source;
    if (earlier || next) empty = ['This page is empty.'];
    else if (this.link && this.subject) empty = [`No name begins with “${this.subject}”.`];
    refill(this.empty, !rows.length && nothing(...empty));
    this.#next = next;
    this.pager.hidden = !earlier && !next;
    enable(this.back, earlier);
    enable(this.forth, next);
    text(this.number, `Page ${earlier + 1}`);
    text(this.note, note);
  }
}
