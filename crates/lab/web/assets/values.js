// Shows the values of proto3 JSON. Bytes are held as `atob` returns them: one character per byte.
// Integers of 64 bits stay strings or become BigInts, because a JavaScript number would round them.

import { download, fill, h, toast } from './dom.js';
import { coloured, isJson, tree } from './json.js';
import { button, count } from './widgets.js';

/** The characters of a preview, and of the longest line that is shown without being opened. */
const PREVIEW = 120;
const LINE = 200;

/** How many bytes of a value are shown when it is opened. */
const OPENED_BYTES = 16_384;

const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0');

function array(bytes) {
  const codes = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) codes[at] = bytes.charCodeAt(at);
  return codes;
}

/** The UTF-8 of a text. */
export const encode = (text) => Array.from(new TextEncoder().encode(text), (code) => String.fromCharCode(code)).join('');

/** The text of some bytes; null if they are not UTF-8. */
export function decode(bytes) {
  try {
    return decoder.decode(array(bytes));
  } catch {
    return null;
  }
}

/** Like `decode`, but control characters other than white space also make bytes binary. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: it searches for them
export const readable = (bytes) => (/[\0-\x08\x0e-\x1f\x7f]/.test(bytes) ? null : decode(bytes));

/** A name as text; a binary one with escapes such as `\xff`. */
export const printable = (bytes) => readable(bytes) ?? bytes.replace(/[^ -~]|\\/g, (byte) => `\\x${hex(byte)}`);

const unhex = (_, digits) => String.fromCharCode(parseInt(digits, 16));

/** The bytes of a typed name, which may have the escapes of `printable`. */
export const typed = (text) => encode(text).replace(/\\x([0-9a-f]{2})/gi, unhex);

/** The text for a field of which `typed` makes these bytes again. */
export const escaped = (bytes) => readable(bytes)?.replace(/[\t-\r]|\\(?=x[0-9a-f]{2})/gi, (byte) => `\\x${hex(byte)}`) ?? printable(bytes);

/** Bytes as lines of hexadecimal digits, and the reverse; null if the text has anything else. */
export const toHex = (bytes) => (bytes.match(/.{1,16}/gs) ?? []).map((line) => [...line].map(hex).join(' ')).join('\n');
export function fromHex(text) {
  const digits = text.replace(/\s/g, '');
  return /[^0-9a-f]/i.test(digits) || digits.length % 2 ? null : digits.replace(/(..)/g, unhex);
}

/** Bytes as a part of an address, and the reverse. Unlike `decodeURIComponent`, it accepts all bytes. */
export const toAddress = (bytes) => bytes.replace(/[^\w./-]/g, (byte) => `%${hex(byte)}`);
export const fromAddress = (part) => encode(part).replace(/%([0-9a-f]{2})/gi, unhex);

/** Formats a number of bytes. */
export function size(bytes = 0) {
  const power = Math.min(3, Math.floor(Math.log2(bytes) / 10));
  return power > 0 ? `${(bytes / 1024 ** power).toFixed(1)}\u00a0${' KMG'[power]}iB` : `${bytes}\u00a0B`;
}

/** A timestamp in local time; with its date unless that is today. */
export function time(stamp) {
  if (!stamp) return null;
  const date = new Date(stamp);
  const today = date.toDateString() === new Date().toDateString();
  // The Swedish format is that of ISO 8601.
  return h('time', { datetime: stamp, title: stamp }, today ? date.toLocaleTimeString('sv') : date.toLocaleString('sv'));
}

/** The word for the value of an enum: `passing` for `HEALTH_PASSING`. */
export const word = (name = 'unknown') => String(name).split('_').pop().toLowerCase();

/** The same for several words, after `skipped` words of the prefix: `catching up` for `MEMBER_STATE_CATCHING_UP`. */
export const words = (name, skipped) =>
  String(name ?? '')
    .split('_')
    .slice(skipped)
    .join(' ')
    .toLowerCase() || 'unknown';

/** The beginning of a value that is given in base64. `length` is its size, if only a part is given. */
export function preview(base64 = '', length) {
  const bytes = atob(base64);
  return glimpse(bytes, readable(bytes), length);
}

function glimpse(bytes, text, length = bytes.length) {
  if (!bytes) return h('span', { class: 'muted' }, 'empty');
  const start = text?.slice(0, PREVIEW) ?? [...bytes.slice(0, 8)].map(hex).join(' ');
  const cut = text ? text.length > PREVIEW || length > bytes.length : length > 8;
  const remark = (cut || !text) && h('span', { class: 'muted' }, ` (${text ? '' : 'binary, '}${size(length)})`);
  return h('span', { class: 'glimpse' }, h('span', { class: 'mono' }, text && isJson(text) ? coloured(start) : start, cut && '…'), remark);
}

/** Like `preview`, but JSON and a long or binary value can be opened, copied, and saved as `file`. */
export function value(base64 = '', file, open = false) {
  const bytes = atob(base64);
  const text = readable(bytes);
  const folds = text && isJson(text);
  if (!bytes) return preview();
  if (!open && !folds && text?.length <= LINE && !text.includes('\n')) return h('span', { class: 'mono' }, text);
  const copy = () => navigator.clipboard.writeText(text).catch(toast);
  const content = () => [
    folds ? tree(text) : h('pre', { tabindex: 0, class: text ? 'wrapped' : null }, text?.slice(0, OPENED_BYTES) ?? dump(bytes.slice(0, OPENED_BYTES))),
    h(
      'div',
      { class: 'row' },
      text && navigator.clipboard && button('copy-value', 'Copy', copy, 'small'),
      button('save-value', `Save ${count(bytes.length, 'byte')}`, () => download(file, array(bytes)), 'small'),
      !folds && (text ?? bytes).length > OPENED_BYTES && h('span', { class: 'muted' }, 'This is only the beginning.'),
    ),
  ];
  if (open) return h('div', { class: 'value' }, content());
  const body = h('div');
  return h('details', { class: 'value', ontoggle: () => body.hasChildNodes() || fill(body, content()) }, h('summary', {}, glimpse(bytes, text)), body);
}

/** Lines of an offset, eight bytes in hexadecimal, and the same as ASCII. */
function dump(bytes) {
  const line = (part, index) => [(index * 8).toString(16).padStart(4, '0'), [...part].map(hex).join(' ').padEnd(23), part.replace(/[^ -~]/g, '.')].join('  ');
  return bytes
    .match(/.{1,8}/gs)
    .map(line)
    .join('\n');
}
