// Shows JSON as a tree that unfolds. Each value is a slice of the source and is never parsed into
// a JavaScript value, which would round large numbers, reorder members and drop repeated ones.
// Only the unfolded parts become elements.

import { h } from './dom.js';
import { button, count } from './widgets.js';

/** The members that are added at a time, and the characters of a line and of a string. */
const MEMBERS = 100;
const LINE = 60;
const STRING = 4000;

/** A tree unfolds by itself until it has this many lines. */
const UNFOLDED_LINES = 40;

const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"?|[[\]{}:,]|[^\s"[\]{}:,]+/g;

/** Whether a text is a JSON object or array. */
export function isJson(source) {
  try {
    return /^\s*[[{]/.test(source) && Boolean(JSON.parse(source));
  } catch {
    return false;
  }
}

/** Source text in colours, without white space between its tokens. It may be cut anywhere. */
export function coloured(source) {
  const tokens = source.match(TOKENS) ?? [];
  const kind = (token, at) => (token[0] !== '"' ? 'literal' : tokens[at + 1] === ':' ? 'name' : 'string');
  return tokens.map((token, at) => ('[]{}:,'.includes(token) ? token : h('span', { class: `json-${kind(token, at)}` }, token)));
}

/** The members of an object or array, as `[name, source]`. */
function members(source) {
  const found = [];
  let [depth, start, name] = [0, 1, null];
  for (const { 0: token, index } of source.matchAll(TOKENS)) {
    if (token === '{' || token === '[') depth++;
    else if (token === '}' || token === ']') depth--;
    if (depth > 1 || (depth === 1 && token !== ':' && token !== ',')) continue;
    const part = source.slice(start, index).trim();
    start = index + 1;
    if (token === ':') name = part;
    else if (part) found.push([name, part]);
  }
  return found;
}

/** A string without the escapes that it does not need, such as `\u00e4`. */
function string(source, style) {
  const text = JSON.stringify(JSON.parse(source));
  return [
    h('span', { class: style }, text.slice(0, STRING)),
    text.length > STRING && h('span', { class: 'muted' }, `… (${count(text.length - 2, 'character')})`),
  ];
}

/** `budget.lines` is how many more lines may unfold by themselves. */
function member([name, source], budget) {
  const label = name && [string(name, 'json-name'), ': '];
  if (source[0] === '"') return h('div', {}, label, string(source, 'json-string'));
  if (!/^[[{]\s*[^\s\]}]/.test(source)) return h('div', {}, label, coloured(source.slice(0, STRING)), source.length > STRING && '…');
  const body = h('div', { class: 'json-members' });
  const ontoggle = () => body.hasChildNodes() || append(body, members(source), { lines: UNFOLDED_LINES });
  const glimpse = h('span', { class: 'json-glimpse' }, coloured(source.slice(0, LINE)), source.length > LINE && '…');
  const element = h('details', { ontoggle }, h('summary', {}, label, h('span', { class: 'json-open' }, source[0]), glimpse), body, source.at(-1));
  const inner = budget.lines > 0 && source.length < STRING && members(source);
  if (inner && inner.length <= budget.lines) {
    element.open = true;
    append(body, inner, budget);
  }
  return element;
}

function append(body, all, budget, from = 0) {
  const shown = all.slice(from, from + MEMBERS);
  budget.lines -= shown.length;
  body.append(...shown.map((one) => member(one, budget)));
  const left = all.length - from - shown.length;
  if (!left) return;
  const reveal = () => {
    more.remove();
    append(body, all, budget, from + MEMBERS);
  };
  const more = body.appendChild(button('more', `Show ${Math.min(left, MEMBERS)} more of ${count(all.length, 'member')}`, reveal, 'small'));
}

/** The tree of an object or array, of which the first lines are unfolded. */
export function tree(text) {
  const source = text.trim();
  const body = h('div', { class: 'json-members' });
  append(body, members(source), { lines: UNFOLDED_LINES });
  return h('div', { class: 'json mono', tabindex: 0, role: 'group', 'aria-label': 'JSON' }, source[0], body, source.at(-1));
}
