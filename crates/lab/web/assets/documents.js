// The view of configuration documents: their versions and differences, publishing and rolling back.
//
// A change names the version that its diff was made against, so the nodes refuse it after any other.

import { rpc } from './api.js';
import { changeButton, confirmChange, modal } from './change.js';
import { diff } from './diff.js';
import { fill, h, toast } from './dom.js';
import { PAGE, aside, named, numeric, slice } from './listing.js';
import { decode, time, word } from './values.js';
import { badge, button, count, field, sourceField } from './widgets.js';

const SERVICE = 'config.v1.ConfigService';
const FORMATS = ['toml', 'yaml', 'json', 'text'];

/** What comes before the first version. */
const NOTHING = { version: '0' };

/** A version with its content; the newest one by default. A stale read serves for those that never change. */
async function load(name, version) {
  const get = (stale) => rpc(`quorate.${SERVICE}/Get`, { name, version, stale });
  return (await (version ? get(true).catch(() => get(false)) : get(false))).document;
}

function difference(before, after) {
  return [
    before.format &&
      before.format !== after.format &&
      h('p', { class: 'notice warn' }, `The format changes from ${word(before.format)} to ${word(after.format)}.`),
    diff('Content', before.content ?? '', after.content ?? ''),
    (before.schema ?? '') !== (after.schema ?? '') && diff('Schema', before.schema ?? '', after.schema ?? ''),
  ];
}

/** Shows what a version has changed, or the difference of any two. */
function compare(name, versions, chosen) {
  const dialog = modal('wide');
  const select = (label, numbers, value) =>
    h(
      'select',
      { name: label, onchange: draw },
      numbers.map((one) => h('option', { value: one, selected: one === value }, one === '0' ? 'nothing' : `version ${one}`)),
    );
  const from = select('from', [...versions, '0'], versions[versions.indexOf(chosen) + 1] ?? '0');
  const to = select('to', versions, chosen);
  const body = h('div', { class: 'stack' });
  let latest;
  async function draw() {
    const loading = (latest = Promise.all([from, to].map(({ value }) => (value === '0' ? NOTHING : load(name, value)))));
    const content = await loading.then(
      (both) => difference(...both),
      (error) => h('p', { class: 'notice bad' }, error.message),
    );
    if (loading === latest) fill(body, content);
  }
  dialog.show(`Changes of ${name}`, [h('div', { class: 'row' }, field('From', from), field('To', to)), body], button('cancel', 'Close', dialog.close));
  draw();
}

/** The parts of a confirmation that publishing and rolling back share. */
function review(name, current, next, request, comment = h('input', { name: 'comment', maxlength: 1024 })) {
  const intro =
    current.version === '0'
      ? 'This creates the document.'
      : `This replaces version ${current.version} for all readers. It is refused if another version was published meanwhile.`;
  return {
    kind: 'document',
    name,
    content: [h('p', {}, intro), difference(current, { ...next, schema: current.schema }), field('Comment (optional)', comment)],
    request: () => ({ name, ...request, expectedVersion: current.version, comment: comment.value }),
    done: ({ version, unchanged }) => (unchanged ? `Version ${version} has this content already.` : `Published version ${version}.`),
  };
}

async function rollBack(name, version) {
  const [current, old] = await Promise.all([load(name), load(name, version)]);
  const change = { title: `Roll ${name} back to version ${version}?`, verb: 'Roll back', method: `${SERVICE}/Rollback` };
  confirmChange({ ...change, ...review(name, current, old, { version }) }, modal('wide'));
}

/** Edits a document, or a new one. */
function edit(current = NOTHING) {
  const dialog = modal('wide');
  const name = h('input', { name: 'name', value: current.name, readonly: Boolean(current.name), required: true, spellcheck: 'false' });
  const format = h(
    'select',
    { name: 'format' },
    FORMATS.map((one) => h('option', { selected: one === word(current.format) }, one)),
  );
  const source = sourceField({ rows: 16, name: 'content' }, proceed);
  const comment = h('input', { name: 'comment', maxlength: 1024 });
  // A text area turns every line break into \n.
  const lineBreak = /\r\n/.test(current.content) && !/(^|[^\r])\n/.test(current.content) ? '\r\n' : '\n';
  source.value = current.content ?? '';
  const untouched = source.value;
  let conflict;

  function draft(error) {
    conflict ||= [404, 409].includes(error?.status);
    const fields = [h('div', { class: 'row' }, field('Name', name), field('Format', format)), field('Content', source)];
    const buttons = [h('span', { class: 'grow' }), button('cancel', 'Cancel', dialog.close), button('review', 'Review…', proceed, 'primary')];
    dialog.show(name.readOnly ? `Edit ${name.value}` : 'New document', fields, buttons);
    if (error) dialog.status.say(error.message, 'bad');
    dialog.element.oncancel = (event) => {
      if (source.value === untouched) return;
      event.preventDefault();
      dialog.status.say('Press Cancel to discard your draft.', 'warn');
    };
    (name.value ? source : name).focus();
  }

  async function proceed() {
    if (!name.reportValidity()) return;
    let base = current;
    try {
      if (conflict) base = await load(name.value).catch((error) => (error.status === 404 ? NOTHING : Promise.reject(error)));
    } catch (error) {
      return dialog.status.say(error.message, 'bad');
    }
    const next = { format: `FORMAT_${format.value.toUpperCase()}`, content: source.value.replaceAll('\n', lineBreak) };
    const change = review(name.value, base, next, next, comment);
    if (base.version !== current.version && base !== NOTHING) {
      const warning = `${base.author || 'Another client'} has published version ${base.version}, which your draft is not based on. The difference shows what you would undo.`;
      change.content.unshift(h('p', { class: 'notice warn' }, warning));
    }
    confirmChange({ title: `Publish ${name.value}?`, verb: 'Publish', method: `${SERVICE}/Publish`, back: draft, ...change }, dialog);
  }

  draft();
}

const published = ({ publishTime, author }) => [time(publishTime), aside(author && `by ${author}`)];
const source = (label, text) => h('pre', { class: 'document', tabindex: 0, role: 'group', 'aria-label': label }, text);

export const documents = {
  title: 'Configuration',
  empty: ['There are no configuration documents. Publish one:', 'quorate config publish shop shop.toml'],
  columns: ['Document', 'Format', numeric('Version'), 'Published'],
  action: () => changeButton('create', 'New…', 'document', () => edit()),
  async read(call, prefix, pageToken) {
    const { documents = [], nextPageToken } = await call(`${SERVICE}/List`, { prefix, pageToken, pageSize: PAGE });
    return { rows: documents.map((one) => named(one.name, word(one.format), one.version, published(one))), next: nextPageToken };
  },
  detail: {
    title: 'Versions of',
    hint: 'Choose a document to see its content and its history.',
    empty: ['This document does not exist.'],
    columns: [numeric('Version'), 'Comment', 'Published', 'Actions'],
    async read(call, subject, cursor) {
      const name = decode(subject);
      const { versions } = await call(`${SERVICE}/History`, { name });
      const { document: current } = await call(`${SERVICE}/Get`, { name, version: versions[0].version });
      const numbers = versions.map((one) => one.version);
      const rows = versions.map(({ version, comment, restoredVersion, ...one }) => {
        const isCurrent = version === current.version;
        const actions = h(
          'div',
          { class: 'actions', 'data-newest': current.version },
          button('compare', ['Changes', h('span', { class: 'sr-only' }, ` of version ${version}`)], () => compare(name, numbers, version), 'small'),
          !isCurrent && changeButton('roll-back', 'Roll back…', `to version ${version}`, () => rollBack(name, version).catch(toast)),
        );
        const about = [isCurrent && [badge('current', 'good'), ' '], comment, aside(restoredVersion && `restores version ${restoredVersion}`)];
        return { id: version, cells: [version, about, published(one), actions] };
      });
      const summary = [
        h(
          'div',
          { class: 'row' },
          h('span', { class: 'muted grow' }, `Version ${current.version} · ${word(current.format)}`),
          changeButton('edit', 'Edit…', name, () => edit(current)),
        ),
        source('Content', current.content),
        current.schema && h('details', {}, h('summary', {}, 'Schema'), source('Schema', current.schema)),
      ];
      return { ...slice(rows, cursor), summary, note: `${count(rows.length, 'version')} kept, newest first` };
    },
  },
};
