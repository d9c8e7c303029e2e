// A plan as the parameters of an address: `seed`, `bug`, and `changes` if it differs from the plan of that seed.
//
// `changes` is JSON in URL-safe base64. It lists the plan's lines: a string is a line, and `[from, to]` a range of the
// lines of the seed's plan. So an added fault takes about a hundred characters.

import { post } from './api.js';
import { parse, withSettings } from './plan.js';

/** The most lines that an address can expand to. */
const LINES_MAX = 50_000;

let drawn;

/** The plan of a seed, with a planted bug or none. */
export async function planOf(seed, bug, signal) {
  if (drawn?.seed !== seed) drawn = { seed, ...(await post('/api/sim/plan', { seed }, signal)) };
  return withSettings(drawn.plan, { bug: bug || undefined });
}

/** The query of the address of a valid plan. */
export async function toQuery(plan, signal) {
  const { seed = '0', bug } = parse(plan).settings.entry;
  const original = await planOf(seed, bug, signal);
  const changes = plan !== original && encode(difference(original.split('\n'), plan.split('\n')));
  return String(new URLSearchParams({ seed, ...(bug && { bug }), ...(changes && { changes }) }));
}

/** The plan of a query. */
export async function fromQuery(query, signal) {
  const parameters = new URLSearchParams(query);
  const original = await planOf(parameters.get('seed') ?? '', parameters.get('bug'), signal);
  if (!parameters.has('changes')) return original;
  try {
    return expand(original.split('\n'), decode(parameters.get('changes'))).join('\n');
  } catch {
    throw new Error('The changes in this address are damaged. Perhaps only a part of it was copied.');
  }
}

function difference(original, lines) {
  const positions = new Map(original.map((line, at) => [line, at]));
  const parts = [];
  for (const line of lines) {
    const last = parts.at(-1);
    if (Array.isArray(last) && original[last[1]] === line) last[1]++;
    else parts.push(positions.has(line) ? [positions.get(line), positions.get(line) + 1] : line);
  }
  return parts;
}

function expand(original, parts) {
  const lines = [];
  for (const part of parts) {
    if (lines.push(...(typeof part === 'string' ? [part] : original.slice(...part))) > LINES_MAX) throw new RangeError();
  }
  return lines;
}

function encode(value) {
  const bytes = Array.from(new TextEncoder().encode(JSON.stringify(value)), (byte) => String.fromCharCode(byte));
  return btoa(bytes.join('')).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

function decode(text) {
  const bytes = Uint8Array.from(atob(text.replaceAll('-', '+').replaceAll('_', '/')), (character) => character.charCodeAt(0));
  return JSON.parse(new TextDecoder().decode(bytes));
}
