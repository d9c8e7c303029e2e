// Shows the values of proto3 JSON. Bytes are held as `atob` returns them: one character per byte.
// Integers of 64 bits stay strings or become BigInts, because a JavaScript number would round them.

import { download, fill, h } from './dom.js';
import { button, count } from './widgets.js';

/** The characters of a preview, and of the longest line that is shown without being opened. */
const PREVIEW = 40;
const LINE = 200;

/** How many bytes of a value are shown when it is opened. */
const OPENED_BYTES = 16_384;

const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const array = (bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0');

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
const readable = (bytes) => (/[\0-\x08\x0e-\x1f\x7f]/.test(bytes) ? null : decode(bytes));

/** A name as text; a binary one with escapes such as `\xff`. */
export const printable = (bytes) => readable(bytes) ?? bytes.replace(/[^ -~]|\\/g, (byte) => `\\x${hex(byte)}`);

const unhex = (_, digits) => String.fromCharCode(parseInt(digits, 16));

/** The bytes of a typed name, which may have the escapes of `printable`. */
export const typed = (text) => encode(text).replace(/\\x([0-9a-f]{2})/gi, unhex);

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

/** The beginning of a value that is given in base64. */
export function preview(base64 = '') {
  const bytes = atob(base64);
  if (!bytes) return h('span', { class: 'muted' }, 'empty');
  const text = readable(bytes);
  const shown = text?.slice(0, PREVIEW) ?? [...bytes.slice(0, 8)].map(hex).join(' ');
  const cut = text ? text.length > PREVIEW : bytes.length > 8;
  const remark = (cut || !text) && h('span', { class: 'muted' }, ` (${text ? '' : 'binary, '}${size(bytes.length)})`);
  return [h('span', { class: 'mono' }, shown, cut && '…'), remark];
}

/** Like `preview`, but a long or binary value can be opened and saved as `file`. */
export function value(base64 = '', file) {
  const bytes = atob(base64);
  const text = readable(bytes);
  if (text?.length <= LINE && !text.includes('\n')) return text ? h('span', { class: 'mono' }, text) : preview();
  const body = h('div');
  const ontoggle = () =>
    fill(
      body,
      h('pre', { tabindex: 0, class: text ? 'wrapped' : null }, text?.slice(0, OPENED_BYTES) ?? dump(bytes.slice(0, OPENED_BYTES))),
      (text ?? bytes).length > OPENED_BYTES && h('p', { class: 'muted' }, 'This is only the beginning.'),
      button('save-value', `Save ${count(bytes.length, 'byte')}`, () => download(file, array(bytes)), 'small'),
    );
  return h('details', { ontoggle }, h('summary', {}, preview(base64)), body);
}

/** Lines of an offset, eight bytes in hexadecimal, and the same as ASCII. */
function dump(bytes) {
  const line = (part, index) => [(index * 8).toString(16).padStart(4, '0'), [...part].map(hex).join(' ').padEnd(23), part.replace(/[^ -~]/g, '.')].join('  ');
  return bytes
    .match(/.{1,8}/gs)
    .map(line)
    .join('\n');
}
