// The format of events (crates/lab/timeline). Files are untrusted, so each event is copied field by field
// into values of the expected types and of bounded sizes. Everything else relies on that.

/** The newest version of the format that this page reads. */
export const FORMAT = 1;

/** Times are at most this many milliseconds, which keeps their sums valid dates. */
const MAX_TIME = 1e13;

const clamp = (value, limit) => (Number.isFinite(value) ? Math.max(-limit, Math.min(limit, value)) : 0);
const number = (value) => clamp(value, 2 ** 64);
const time = (value) => clamp(value, MAX_TIME);
const optional = (read) => (value) => (value == null ? undefined : read(value));
const flag = (value) => value === true;
const string = (length) => (value) => (typeof value !== 'string' ? '' : value.length > length ? `${value.slice(0, length)}…` : value);
const array = (read, length) => (value) => (Array.isArray(value) ? value.slice(0, length).map(read) : []);
const word = string(80);
const line = string(400);
const paragraph = string(4000);
const entry = (value) => [number(value?.[0]), number(value?.[1]), line(value?.[2])];
const link = (value) => [number(value?.[0]), number(value?.[1])];

const record = (read, length) => (value) => {
  const names = value && typeof value === 'object' ? Object.keys(value).slice(0, length) : [];
  return Object.fromEntries(names.map((name) => [word(name), read(value[name])]));
};

const FIELDS = {
  __proto__: null,
  start: { format: number, source: word, title: line, epoch_ms: time },
  node: {
    id: number,
    name: word,
    role: word,
    term: number,
    leader: number,
    last: number,
    commit: number,
    applied: number,
    log: optional(array(entry, 24)),
    disk_ms: optional(number),
    load: optional(number),
    details: record(line, 12),
  },
  message: { from: number, to: number, kind: word, count: number, lost: flag, text: line },
  fault: { id: number, kind: word, nodes: array(number, 16), links: array(link, 256), until: (value) => time(value ?? MAX_TIME), text: line },
  op: { id: number, client: word, since: time, outcome: (value) => (['open', 'ok', 'failed'].includes(value) ? value : 'unknown'), text: line },
  sample: { chart: word, unit: word, values: record(number, 8) },
  note: { text: paragraph, step: flag },
  verdict: { rule: line, held: (value) => (typeof value === 'boolean' ? value : null), text: paragraph, ops: array(number, 12) },
};

/** Returns a safe copy of an event, or null if it has no time or an unknown type. */
export function readEvent(raw) {
  const fields = FIELDS[word(raw?.type)];
  if (!fields || !Number.isFinite(raw.t)) return null;
  const event = { t: time(raw.t), type: raw.type, seq: 0 };
  for (const name in fields) event[name] = fields[name](raw[name]);
  return event;
}

/** Whether a node takes part. */
export const isUp = (node) => !['down', 'paused', 'removed'].includes(node.role);

/** The name of a node, or of another participant. */
export const nameOf = (node) => node.name || `n${node.id}`;

/** A description of a fault. */
export const describe = (fault) => fault.text || fault.kind;

/** What a fault does to its links: `cut`, `delay` or `lossy`. */
export function effectOf(fault) {
  if (/delay|slow|latency/.test(fault.kind)) return 'delay';
  return /loss|drop|duplic|reorder|flaky/.test(fault.kind) ? 'lossy' : 'cut';
}
