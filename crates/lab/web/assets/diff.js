// Compares two texts by lines (Myers 1986, "An O(ND) Difference Algorithm"), and shows the result.

import { h } from './dom.js';
import { count, pagedTable } from './widgets.js';

/** The most added and removed lines for which the shortest difference is searched. */
const EDITS_MAX = 1500;

/** The equal lines that are shown around a change. */
const CONTEXT = 3;

/** The lines of a page. */
const PAGE = 500;

const lines = (text) => text.match(/[^\n]*\n|[^\n]+/g) ?? [];

/** One of ' ', '-' and '+' for each line of the difference; null if it has too many edits. */
function search(a, b) {
  const trace = [];
  const adds = (d, k) => k === -d || (k !== d && reach(d - 1, k - 1) < reach(d - 1, k + 1));
  const reach = (d, k) => (d < 0 ? 0 : trace[d][(k + d) / 2]);
  const start = (d, k) => (adds(d, k) ? reach(d - 1, k + 1) : reach(d - 1, k - 1) + 1);
  for (let d = 0; d <= EDITS_MAX; d++) {
    trace.push(new Int32Array(d + 1));
    for (let k = -d; k <= d; k += 2) {
      let x = start(d, k);
      while (x < a.length && x - k < b.length && a[x] === b[x - k]) x++;
      trace[d][(k + d) / 2] = x;
      if (x < a.length || x - k < b.length) continue;
      let signs = '';
      for (; d > 0; k += adds(d, k) ? 1 : -1, d--) signs = (adds(d, k) ? '+' : '-') + ' '.repeat(reach(d, k) - start(d, k)) + signs;
      return ' '.repeat(reach(0, 0)) + signs;
    }
  }
  return null;
}

/** A line without its end. Characters that would be invisible, or reorder the text, are spelled out. */
function visible(line) {
  const parts = line.replace(/\n$/, '').split(/((?!\t)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u);
  const name = (character) => (character === '\r' ? 'CR' : `U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')}`);
  return [parts.map((part, at) => (at % 2 ? h('kbd', {}, name(part)) : part)), !line.endsWith('\n') && h('small', {}, 'no line break at the end')];
}

/** The difference between two texts. */
export function diff(label, before, after) {
  if (before === after) return h('p', { class: 'muted' }, `${label}: no difference.`);
  const [a, b] = [lines(before), lines(after)];
  const shortest = search(a, b);
  const signs = shortest ?? '-'.repeat(a.length) + '+'.repeat(b.length);
  const rows = [];
  let [x, y] = [0, 0];
  for (let at = 0; at < signs.length; at++) {
    const sign = signs[at];
    const row = { sign, line: sign === '+' ? b[y] : a[x], old: sign !== '+' && ++x, new: sign !== '-' && ++y };
    if (signs.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).trim()) rows.push(row);
    else if (rows.at(-1)?.equal) rows.at(-1).equal++;
    else rows.push({ equal: 1 });
  }
  const element = pagedTable(label, PAGE);
  element.draw([{ title: 'Old', numeric: true }, { title: 'New', numeric: true }, label], rows, (row) => {
    if (row.equal) return [null, null, h('small', {}, count(row.equal, 'equal line'))];
    return [row.old, row.new, h({ '+': 'ins', '-': 'del', ' ': 'span' }[row.sign], {}, `${row.sign} `, visible(row.line))];
  });
  const kept = signs.length - signs.replaceAll(' ', '').length;
  const remark = shortest ? '' : ' The texts differ too much to match their lines, so both are shown in full.';
  return h(
    'div',
    { class: 'diff' },
    element,
    h('small', { class: 'muted' }, `${count(b.length - kept, 'line')} added, ${count(a.length - kept, 'line')} removed.${remark}`),
  );
}
