// Reads and changes the text of a plan (crates/lab/sim/src/plan/file.rs). A change replaces one line, so
// comments and unknown fields survive. The server checks the values.

const outage = { node: 0, for_ms: 2000 };
const share = { percent: 30, for_ms: 2000 };

/** The title of each fault and its fields with their first values. Node 0 is the leader. */
export const FAULTS = {
  kill: ['Kill', outage],
  crash: ['Crash (power loss)', outage],
  pause: ['Pause', outage],
  partition: ['Partition', { side: [0], silent: true, for_ms: 2000 }],
  one_way: ['One-way cut', { from: 0, to: 1, for_ms: 2000 }],
  break: ['Break a connection', { a: 0, b: 1 }],
  loss: ['Lose messages', share],
  duplicate: ['Duplicate messages', share],
  reorder: ['Reorder messages', share],
  delay: ['Delay messages', { up_to_ms: 200, for_ms: 2000 }],
  stall: ['Stall the disk', outage],
  slow_sync: ['Slow the disk', { node: 0, sync_ms: 1600, for_ms: 5000 }],
  disk: ['Fail the disk', { node: 0, kind: 'sync', after: 0, for_ms: 2000 }],
  short: ['Short of disk space', outage],
  wipe: ['Wipe the disk', outage],
  bit_flip: ['Flip a bit of the log', outage],
  damage: ['Damage a file', { node: 0, file: 'newest_segment', how: 'truncated', for_ms: 2000 }],
  rot: ['Damage rows', { node: 0, how: 'sector', places: 3 }],
  alarm: ['Fail a checksum', { node: 0 }],
  slow_apply: ['Slow apply', outage],
  panic: ['Panic in an entry', outage],
  jump: ['Clock jump', { node: 0, by_ms: 10_000 }],
  repair_time: ['Repair log time', { node: 0 }],
  transfer: ['Transfer leadership', { to: 1 }],
  mount: ['Mount a wrong disk', { node: 0, finds: 'no_log', for_ms: 2000 }],
  mislead: ['Mislead about members', { node: 0, others: [1], for_ms: 2000 }],
};

// A seed has 64 bits, which a JavaScript number would round. So it is a string outside of the text.
const decode = (line) => JSON.parse(line.replace(/("seed"\s*:\s*)(\d+)/, '$1"$2"'));
const encode = (entry) => JSON.stringify(entry).replace(/("seed":)"(\d+)"/, '$1$2');

/** Returns `{settings, faults, operations}`. Each of their lines is `{index, entry}`. Throws if malformed. */
export function parse(text) {
  const [settings, ...rest] = text.split('\n').flatMap((line, index) => {
    if (!line.trim() || line.startsWith('#')) return [];
    try {
      return [{ index, entry: { ...decode(line) } }];
    } catch {
      throw new Error(`line ${index + 1} is not JSON`);
    }
  });
  if (!settings?.entry.quorate_plan) throw new Error('a plan starts with its settings, {"quorate_plan":1,...}');
  return { settings, faults: rest.filter(({ entry }) => entry.fault), operations: rest.filter(({ entry }) => entry.do) };
}

/** Removes `removed` lines at `index`, and inserts entries there. */
export function splice(text, index, removed, ...entries) {
  return text
    .split('\n')
    .toSpliced(index, removed, ...entries.map(encode))
    .join('\n');
}

/** Changes settings; undefined removes one. */
export function withSettings(text, changes) {
  const { index, entry } = parse(text).settings;
  return splice(text, index, 1, { ...entry, ...changes });
}

/** A fault of another kind, with the values of the fields that both kinds have. */
export function withKind(entry, fault) {
  const fields = Object.entries(FAULTS[fault][1]).map(([name, first]) => [name, entry[name] ?? first]);
  return { at_ms: entry.at_ms, fault, ...Object.fromEntries(fields) };
}
