// A table that reads a source (data-views.js) page by page. Reads are linearizable. If they get no
// answer, the table shows one node's local state with a warning, so it is useful without a quorum.

import { address } from './address.js';
import { post } from './api.js';
import { h, list, set, text } from './dom.js';
import { encode, printable, toAddress } from './values.js';
import { button, enable, nothing, refill, statusLine, table } from './widgets.js';

/** How long a linearizable read may take before a stale one is tried, in milliseconds. */
const STALE_FALLBACK_MS = 1500;

/** The shortest pause between automatic refreshes, in milliseconds. */
const REFRESH_MS = 2000;

/** Large pages are refreshed less often, so that they take at most this many bytes per millisecond. */
const BYTES_PER_MS = 100;

/** A slow page is refreshed less often too: the pause is at least this many times as long as its read. */
const PAUSE_FACTOR = 4;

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

const UNSUPPORTED = 'The node that answered runs an older release, which cannot list this.';

/** The rows of a page. */
export const PAGE = 25;

export const numeric = (title) => ({ title, numeric: true });

/** A row that can be opened. */
export const named = (name, ...cells) => ({ name: encode(name), cells });

/** A remark below the content of a cell. */
export const aside = (...parts) => h('small', {}, parts.flat().filter(Boolean).join(' · '));

/** A link to an item of another view. */
export const link = (view, name, bytes = encode(name)) => h('a', { class: 'mono', href: address(view, bytes) }, printable(bytes));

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
export function slice(all, cursor = 0, length = PAGE) {
  const from = Math.max(0, Number(cursor) || 0);
  return { rows: all.slice(from, from + length), next: from + length < all.length && from + length };
}

export class Listing {
  /** The page that is shown, as its source has returned it. */
  page;
  /** The parameters of the address that the source reads. */
  parameters = {};
  /** If set, it gets the cursor of another page, and has `show` called with it. */
  onturn;
  #cursor;
  /** For each cursor that Next has led to, the one before it. */
  #earlier = new Map();
  #reading;
  #due = 0;

  /** `link` makes an address of the name of a row, or is the address to which that is added. */
  constructor(source, heading, subject = '', link) {
    Object.assign(this, { source, subject, link });
    this.table = table(heading);
    this.status = statusLine();
    this.tools = source.tools?.(this);
    this.summary = h('div', { class: 'summary stack' });
    this.empty = h('div', {}, nothing('Reading…'));
    this.note = h('span', { class: 'muted grow' });
    this.back = button('previous', 'Previous', () => this.#turn(this.#earlier.get(this.#cursor)), 'small');
    this.forth = button('next', 'Next', () => this.#advance(), 'small');
    this.number = h('span', { class: 'muted', 'aria-live': 'polite' });
    this.pager = h('span', { class: 'row', hidden: true }, this.back, this.number, this.forth);
    this.heading = h('h3', { tabindex: -1 }, heading);
    this.element = h(
      'section',
      { class: `panel listing ${source.style ?? (source.columns.length > 4 ? 'stacked' : '')}`, 'aria-label': heading },
      h('header', {}, this.heading),
      this.tools,
      this.status,
      this.summary,
      this.table,
      this.empty,
      h('footer', { class: 'row' }, this.note, this.pager),
    );
  }

  /** Sets what the next refresh reads. */
  show(subject, parameters, cursor) {
    const isOther = JSON.stringify([subject, parameters]) !== JSON.stringify([this.subject, this.parameters]);
    if (isOther) this.#earlier.clear();
    if (isOther || cursor !== this.#cursor) {
      set(this.element, { 'aria-busy': true });
      enable(this.forth, false);
    }
    [this.subject, this.parameters, this.#cursor] = [subject, parameters, cursor];
    this.tools?.show(parameters);
  }

  /** Refreshes the page if that is due. */
  tick() {
    if (performance.now() >= this.#due) this.refresh(this.element.ariaBusy === 'true' ? undefined : this.page);
  }

  /** Cancels the read in flight. */
  stop() {
    this.#reading?.abort();
  }

  /** Marks the link to the opened row, and returns it. */
  mark() {
    const [opened] = location.hash.split('?');
    for (const link of this.table.querySelectorAll('a'))
      set(link, { 'aria-current': (this.link && link.hash.split('?')[0] === opened && !link.matches('.folder')) || null });
    return this.table.querySelector('[aria-current]');
  }

  /** Reads the page again. The source may continue from the `previous` one. */
  async refresh(previous) {
    this.stop();
    const { signal } = (this.#reading = new AbortController());
    const start = performance.now();
    this.#due = Infinity;
    let bytes = 0;
    let answered, confirmed, fallback;
    const read = async (stale) => {
      const call = async (method, request) => {
        const response = await post(method.startsWith('/') ? method : `/api/rpc/quorate.${method}`, { stale, ...request }, signal);
        answered = true;
        bytes += JSON.stringify(response).length;
        return response;
      };
      const page = await this.source.read(call, this.subject, this.#cursor, this.parameters, previous);
      if (signal.aborted || confirmed) return;
      confirmed = !stale;
      if (page !== previous) this.#draw(page);
      this.status.say(stale && STALE, 'warn');
    };
    const report = (error) => {
      if (signal.aborted || confirmed) return;
      // What was deleted must not stay, with its buttons; nor may the rows of another filter.
      if (error.status === 404 || this.element.ariaBusy === 'true') this.#draw({ rows: [] });
      refill(this.empty);
      this.status.say(error.status === 501 ? UNSUPPORTED : error.message, 'bad');
    };
    const fallBack = () => (fallback ??= read(true).catch(report));
    const timer = setTimeout(() => answered || fallBack(), STALE_FALLBACK_MS);
    await read(false).catch((error) => (error.status >= 500 ? fallBack() : report(error)));
    clearTimeout(timer);
    if (signal.aborted) return;
    const [now, own] = [performance.now(), confirmed && this.page.pause];
    // After an outage, the duration of a read is not its cost.
    const cost = Math.min(now - start, REFRESH_MS);
    this.#due = now + (own ? Math.max(own, cost) : Math.max(REFRESH_MS, bytes / BYTES_PER_MS, confirmed ? PAUSE_FACTOR * cost : 0));
  }

  #advance() {
    const next = this.onturn ? String(this.page.next) : this.page.next;
    this.#earlier.set(next, this.#cursor);
    this.#turn(next);
  }

  #turn(cursor) {
    if (this.element.getBoundingClientRect().top < 0) this.element.scrollIntoView();
    if (this.onturn) return this.onturn(cursor);
    this.show(this.subject, this.parameters, cursor);
    this.refresh();
  }

  /** The number of the shown page; unknown if its address was opened directly. */
  #count() {
    let [cursor, number] = [this.#cursor, 1];
    for (; this.#earlier.has(cursor) && number <= this.#earlier.size; number++) cursor = this.#earlier.get(cursor);
    return cursor === undefined ? `Page ${number}` : '';
  }

  #draw(page) {
    const { rows, next, summary, note = '' } = (this.page = page);
    set(this.element, { 'aria-busy': null });
    redraw(this.summary, summary);
    const target = (name) => (typeof this.link === 'function' ? this.link(name) : this.link + toAddress(name));
    const anchor = ({ name, label }) => h('a', { class: 'mono', href: target(name) }, label ?? printable(name));
    this.table.draw(
      this.source.columns,
      rows.map((row) => (row.name ? { id: row.name, cells: [anchor(row), ...row.cells] } : row)),
    );
    this.mark();
    const isLater = this.#cursor !== undefined;
    let { empty = [] } = this.source;
    if (isLater || next) empty = ['This page is empty.'];
    else if (this.link && this.subject) empty = [`No name begins with “${this.subject}”.`];
    refill(this.empty, !rows.length && nothing(...(page.empty ?? empty)));
    this.pager.hidden = !isLater && !next;
    text(enable(this.back, isLater), isLater && !this.#earlier.has(this.#cursor) ? 'First' : 'Previous');
    enable(this.forth, Boolean(next));
    text(this.number, this.#count());
    text(this.note, note);
  }
}
