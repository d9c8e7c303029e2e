// Shows an entry of the runbook, which the server embeds. It reads only the Markdown that the runbook
// uses, and puts a problem's names into the commands, so that they can be copied.

import { h } from './dom.js';
import { command } from './widgets.js';

let loading;

function load() {
  loading ??= fetch(`${location.origin}/runbook.txt`)
    .then((response) => (response.ok ? response.text() : Promise.reject()))
    .catch(() => {
      loading = null;
      throw new Error('The server of this page does not answer. The runbook is docs/operations/runbook.md.');
    });
  return loading;
}

/** A tenant chooses the names, and an administrator runs the command. So a name must stay one argument, and no flag. */
function substitute(line, variables) {
  return line.replace(/"\$([A-Z_]+)"|\$([A-Z_]+)/g, (whole, quoted, bare) => {
    const value = variables.get(quoted ?? bare);
    if (!value || /^-|\p{C}/u.test(value)) return whole;
    if (/^[\w./:@-]+$/.test(value)) return value;
    return quoted ? `'${value.replaceAll("'", `'\\''`)}'` : whole;
  });
}

/** The server has no other page of the documentation, so a link to one shows its path. */
function reference(label, target) {
  const entry = /^#quorate(\w+)$/.exec(target);
  if (entry) return h('a', { href: `#overview/${entry[1]}` }, label);
  const { pathname, hash } = new URL(target, 'file:///docs/operations/runbook.md');
  return [label, ' ', h('small', { class: 'muted' }, `(${target.includes('://') ? target : pathname.slice(1) + hash})`)];
}

function inline(source, variables) {
  return source.split(/(\[[^\]]+\]\([^)]+\)|`[^`]+`|\*\*[^*]+\*\*|\*[^*\s][^*]*\*)/).map((part, at) => {
    if (at % 2 === 0) return part;
    if (part[0] === '`') return h('code', {}, variables.get(part.slice(1, -1)) || substitute(part.slice(1, -1), variables));
    if (part[0] === '*') return h(part[1] === '*' ? 'b' : 'i', {}, inline(part.replace(/^\*+|\*+$/g, ''), variables));
    const [, label, target] = /^\[(.+)\]\((.+)\)$/s.exec(part);
    return reference(inline(label, variables), target);
  });
}

function block(source, variables) {
  const spans = (part) => inline(part, variables);
  if (source.startsWith('|')) {
    const [head, , ...rows] = source.split('\n').map((line) => line.split(/(?<!\\)\|/).slice(1, -1));
    const row = (cells, tag) => h('tr', {}, ...cells.map((cell) => h(tag, {}, spans(cell))));
    return h('div', { class: 'scroll' }, h('table', {}, h('thead', {}, row(head, 'th')), h('tbody', {}, ...rows.map((cells) => row(cells, 'td')))));
  }
  const [before, ...items] = source.split(/^(?:[*-]|\d+\.) /m);
  if (before || !items.length) return h('p', {}, spans(source));
  return h(/^\d/.test(source) ? 'ol' : 'ul', { start: parseInt(source, 10) || null }, ...items.map((item) => h('li', {}, spans(item))));
}

/** The elements of the entry with an anchor such as `quoratenodedown`. `variables` maps names in upper case to values. */
export async function entry(anchor, variables) {
  const sections = (await load()).split(/^#{2,3} /m);
  const section = sections.find((one) => one.slice(0, one.indexOf('\n')).toLowerCase() === anchor);
  if (!section) throw new Error('The runbook of this version has no such entry.');
  // The page shows the code and the actual severity itself.
  const body = section.slice(section.indexOf('\n')).replace(/\*\*Meaning\*\* \([^)]*\)\./, '**Meaning.**');
  const parts = body.split(/^ *```/m);
  return parts.map((part, at) => {
    if (at % 2) {
      const [, language, lines] = /^(.*)\n([\s\S]*)$/.exec(part);
      const string = (whole, name) => (variables.get(name) ? JSON.stringify(variables.get(name)) : whole);
      return h('div', {}, command(language === 'toml' ? lines.trim().replace(/"\$([A-Z_]+)"/g, string) : substitute(lines.trim(), variables)));
    }
    const blocks = part.split(/\n{2,}/).map((one) => one.trim());
    return blocks.filter(Boolean).map((one) => block(one, variables));
  });
}
