// The view of keys: their folders, the history of each, and the changes of one key.
//
// A change names the revision that the viewer has seen, so the nodes refuse it after any other.

import { address, changed, go, here } from './address.js';
import { rpc } from './api.js';
import { changeButton, confirmChange, modal } from './change.js';
import { diff } from './diff.js';
import { h, toast } from './dom.js';
import { PAGE, aside, facts, link, numeric } from './listing.js';
import { encode, escaped, fromHex, preview, printable, readable, size, toHex, typed, value } from './values.js';
import { badge, button, field, sourceField } from './widgets.js';

const RANGE = 'kv.v1.KvService/Range';

/** A page of the history has at most so many versions, and ends after so many characters of base64. */
const VERSIONS = 10;
const HISTORY_SIZE = 2 << 20;

/** The most characters of a name in a list. */
const NAME = 200;

/** A key that does not exist. */
const NOTHING = { modRevision: '0' };

const folderOf = (key) => key.slice(0, key.lastIndexOf('/') + 1);
const bytesOf = (kv) => atob(kv.value ?? '');
const before = (kv) => String(BigInt(kv.modRevision) - 1n);
const load = async (key, revision) => (await rpc(`quorate.${RANGE}`, { key: btoa(key), revision })).kvs?.[0] ?? NOTHING;
const binding = (kv) => kv.sessionId > 0 && [link('sessions', kv.sessionId), kv.leaseId && ` (lease ${BigInt(kv.leaseId).toString(16)})`];

/** The difference of two values: as text if both are, and otherwise in hexadecimal. */
function difference(...both) {
  const texts = both.map(readable);
  const shown = texts.includes(null) ? both.map(toHex) : texts;
  // Few values end with a line break, so its absence is worth a remark only if the other has one.
  return diff('Value', ...shown.map((text) => (text && !shown.some((one) => one.endsWith('\n')) ? `${text}\n` : text)));
}

/** The parts of a confirmation that writing and deleting share. */
const checked = (key, base, operation) => ({
  kind: 'key',
  name: printable(key),
  audited: false,
  method: 'kv.v1.KvService/Txn',
  request: () => ({ compare: [{ key: btoa(key), operator: 'OPERATOR_EQUAL', modRevision: base.modRevision }], success: [operation] }),
});

/** What another client has done to a key since `base`. */
function conflict(base, now) {
  const what = now === NOTHING ? 'deleted this key' : `${base === NOTHING ? 'created' : 'changed'} this key, which now has revision ${now.modRevision}`;
  return [h('b', {}, 'Conflict: '), `another client has ${what}. Nothing was changed.`];
}

function remove(key, base, notice, dialog = modal('wide')) {
  const intro = `This deletes version ${base.version}. It is refused if the key has changed since revision ${base.modRevision}.`;
  const change = {
    ...checked(key, base, { deleteRange: { key: btoa(key) } }),
    title: `Delete ${printable(key)}?`,
    verb: 'Delete',
    content: [notice && h('p', { class: 'notice warn' }, notice), h('p', {}, intro), difference(bytesOf(base), '')],
    done: ({ revision }) => [
      `Deleted at revision ${revision}. `,
      h('a', { href: address('keys', key, { at: base.modRevision }), onclick: dialog.close }, 'Its history'),
      ' stays until it is compacted.',
    ],
    async refused() {
      const now = await load(key).catch(() => null);
      if (!now || now === NOTHING) return now ? conflict(base, now) : 'The key has changed, so it was not deleted.';
      remove(key, now, conflict(base, now), dialog);
    },
  };
  confirmChange(change, dialog);
}

/** The drafts that were neither saved nor discarded, by their keys; that of a new key by ''. */
const drafts = new Map();

/** A text area turns every line break into \n, so a value with \r is edited in hexadecimal. */
function draftOf(name, base, bytes) {
  const text = bytes.includes('\r') ? null : readable(bytes);
  return { name, base, format: text == null ? 'hexadecimal' : 'text', text: text ?? toHex(bytes) };
}

/** Edits a key, or a new one if `key` is empty. `fresh` is the draft to begin with, unless one was kept. */
function edit(key, fresh) {
  const dialog = modal('wide');
  const kept = drafts.get(key);
  const start = kept ?? fresh;
  let { base, format } = start;
  const name = h('input', { name: 'key', class: 'mono', value: start.name, readonly: Boolean(key), required: true, spellcheck: 'false' });
  const formats = ['text', 'hexadecimal'].map((one) => h('option', { selected: one === format }, one));
  const select = h('select', { name: 'format', onchange: convert }, formats);
  const source = sourceField({ rows: 14, name: 'value' }, review);
  source.value = start.text;
  const bytes = () => (format === 'text' ? encode(source.value) : fromHex(source.value));
  const keep = () => drafts.set(key, { name: name.value, base, format, text: source.value });
  source.oninput = keep;
  name.oninput = () => {
    // A conflict has set the revision of another name.
    base = NOTHING;
    keep();
  };

  function convert() {
    const next = bytes() != null && draftOf('', base, bytes());
    if (next && select.value === 'hexadecimal') [format, source.value] = [select.value, toHex(bytes())];
    else if (next?.format === 'text') [format, source.value] = [select.value, next.text];
    dialog.status.say(select.value !== format && 'These bytes are not text.', 'warn');
    select.value = format;
  }

  function discard() {
    drafts.delete(key);
    dialog.close();
  }

  function draft(notice, theirs) {
    const fields = [h('div', { class: 'row key-fields' }, field('Key', name), field('Format', select)), field('Value', source)];
    const buttons = [h('span', { class: 'grow' }), button('cancel', 'Discard', discard), button('review', 'Review…', review, 'primary')];
    dialog.show(key ? `Edit ${printable(key)}` : 'New key', [notice && h('p', { class: 'notice warn', role: 'alert' }, notice), theirs, fields], buttons);
    (key ? source : name).focus();
  }

  function review() {
    if (!name.reportValidity()) return;
    const [target, content] = [key || typed(name.value), bytes()];
    if (content == null) return dialog.status.say('Write each byte as two hexadecimal digits, such as 00 ff.', 'bad');
    const intro =
      base === NOTHING
        ? 'This creates the key. It is refused if the key exists.'
        : `This replaces version ${base.version}. It is refused if the key has changed since revision ${base.modRevision}.`;
    const change = {
      ...checked(target, base, { put: { key: btoa(target), value: btoa(content), keepSession: base.sessionId > 0 } }),
      title: `Save ${printable(target)}?`,
      verb: 'Save',
      content: [h('p', {}, intro, base.sessionId > 0 && ` The key stays bound to session ${base.sessionId}.`), difference(bytesOf(base), content)],
      back: (error) => draft(error?.message),
      done({ revision }) {
        drafts.delete(key);
        if (target !== key || here().parameters.at) go(address('keys', target));
        return `Saved at revision ${revision}.`;
      },
      async refused() {
        const [seen, now] = [base, await load(target).catch(() => null)];
        if (!now) return draft('The key has changed, so it was not saved. Your draft is below.');
        base = now;
        keep();
        const theirs = now !== NOTHING && h('details', { open: true }, h('summary', {}, 'Their change'), difference(bytesOf(seen), bytesOf(now)));
        draft([conflict(seen, now), ' Your draft is below. If you save it, it replaces their change.'], theirs);
      },
    };
    confirmChange(change, dialog);
  }

  draft(kept && 'This is the draft that you have not saved. Discard it to begin again.');
}

async function compare(key, kv) {
  const old = kv.modRevision === kv.createRevision ? NOTHING : await load(key, before(kv));
  const dialog = modal('wide');
  dialog.show(`Version ${kv.version} of ${printable(key)}`, difference(bytesOf(old), bytesOf(kv)), button('cancel', 'Close', dialog.close));
}

function versionRow(key, kv, current) {
  const restore = () => edit(key, draftOf(escaped(key), current, bytesOf(kv)));
  const actions = h(
    'div',
    { class: 'actions', 'data-newest': current.modRevision },
    button('compare', ['Changes', h('span', { class: 'sr-only' }, ` of version ${kv.version}`)], () => compare(key, kv).catch(toast), 'small'),
    kv.modRevision !== current.modRevision && changeButton('restore', 'Restore…', `version ${kv.version}`, restore),
  );
  const content = [value(kv.value, `revision-${kv.modRevision}`), aside(kv.sessionId > 0 && `session ${kv.sessionId}`)];
  return { id: kv.modRevision, cells: [kv.version, kv.modRevision, content, actions] };
}

/** The current version, with the buttons that change it. */
function overview(key, kv) {
  const change = () => edit(key, draftOf(escaped(key), kv, bytesOf(kv)));
  if (kv === NOTHING) return h('div', { class: 'row' }, badge('does not exist', 'warn'), changeButton('edit', 'Create…', printable(key), change));
  return h(
    'div',
    { class: 'stack' },
    facts({ Version: kv.version, Revision: kv.modRevision, 'First revision': kv.createRevision, Size: size(bytesOf(kv).length), Session: binding(kv) || null }),
    h(
      'div',
      { class: 'row', 'data-change': '' },
      changeButton('edit', 'Edit…', printable(key), change, 'small primary'),
      changeButton('delete', 'Delete…', printable(key), () => remove(key, kv), 'small danger'),
    ),
    value(kv.value, `revision-${kv.modRevision}`, true),
    h('h4', {}, 'History'),
  );
}

/** The links to a folder and to those above it. */
function path(folder, prefix, flat) {
  const parts = folder.match(/[^/]*\//g) ?? [];
  const step = (label, length) => h('a', { href: address('keys', '', { prefix: escaped(parts.slice(0, length).join('')), flat }) }, label);
  const onchange = ({ target }) => go(changed({ prefix, flat: !target.checked, page: null }));
  return h(
    'div',
    { class: 'row' },
    h(
      'nav',
      { class: 'path mono grow', 'aria-label': 'Folders' },
      step('All keys', 0),
      parts.map((part, at) => step(printable(part), at + 1)),
    ),
    h('label', { class: 'row muted' }, h('input', { type: 'checkbox', name: 'folders', checked: !flat, onchange }), 'Folders'),
  );
}

export const keys = {
  title: 'Keys',
  empty: ['There are no keys. Write one:', 'quorate kv put greeting hello'],
  columns: ['Key', 'Value', numeric('Version'), numeric('Revision')],
  prefixOf: (key, { flat }) => (flat ? '' : escaped(folderOf(key))),
  action: (prefix) => changeButton('create', 'New…', 'key', () => edit('', draftOf(prefix(), NOTHING, ''))),
  async read(call, filter, from, { flat }) {
    const prefix = typed(filter);
    const folder = folderOf(prefix);
    const { entries, next, revision } = await call('/api/folder', { prefix: btoa(prefix), from, flat: Boolean(flat), limit: PAGE });
    const rows = entries.map((entry) => {
      const name = atob(entry.key);
      const text = printable(name.slice(folder.length) || name);
      const label = text.length > NAME ? `${text.slice(0, NAME)}…` : text;
      if (entry.folder)
        return { id: name, cells: [h('a', { class: 'mono folder', href: address('keys', '', { prefix: escaped(name) }) }, label), null, null, null] };
      const content = entry.size == null ? h('span', { class: 'muted' }, 'not loaded') : preview(entry.value, entry.size);
      return { name, label, cells: [content, entry.version, entry.modRevision] };
    });
    return { rows, next, summary: path(folder, filter, flat), note: revision && `At revision ${revision}` };
  },
  detail: {
    title: 'Key',
    style: 'stacked',
    hint: 'Choose a key to see its value and its history.',
    empty: ['This key has no history. It ends with a deletion.'],
    columns: [numeric('Version'), numeric('Revision'), 'Value', 'Actions'],
    // Each version is read at the revision before its successor. A watch would have to pass over the
    // changes of all other keys.
    async read(call, key, cursor) {
      const at = async (revision) => (await call(RANGE, { key: btoa(key), revision })).kvs?.[0] ?? NOTHING;
      const current = await at();
      const page = { rows: [], summary: overview(key, current) };
      let [revision, length] = [cursor, 0];
      while (page.rows.length < VERSIONS && length < HISTORY_SIZE) {
        const kv = revision ? await at(revision).catch((error) => (error.reason === 'COMPACTED' ? null : Promise.reject(error))) : current;
        if (!kv) return { ...page, note: 'Older versions were compacted' };
        if (kv === NOTHING) return page;
        page.rows.push(versionRow(key, kv, current));
        if (kv.modRevision === kv.createRevision) return { ...page, note: `Created at revision ${kv.createRevision}` };
        [revision, length] = [before(kv), length + (kv.value?.length ?? 0)];
      }
      return { ...page, next: revision, note: 'Newest first' };
    },
  },
};
