// The history of a cluster, indexed so that the picture at any moment takes a few binary searches.
//
// A moment is `{t, seq}`: a time, and the number of an event, which orders events of equal time.
// A track is an array of things with such a moment, in order. This file never touches the document.

import { FORMAT, describe, effectOf, nameOf, readEvent } from './events.js';

/** A live scene keeps this many milliseconds, and at most this many events. */
const LIVE_MS = 300_000;
const LIVE_EVENTS = 100_000;

/** The most that a scene holds of each kind. */
const MAX = { events: 500_000, nodes: 16, faults: 1000, charts: 8, verdicts: 40, clients: 12 };

/** With more events of operations, the journal leaves them out: they would displace all else. */
const FEW_OPS = 80;

/** The moment after all events of time `t`. */
export const momentAt = (t) => ({ t, seq: Infinity });

/** Whether moment `a` is later than `b`. */
export const isAfter = (a, b) => a.t > b.t || (a.t === b.t && a.seq > b.seq);

/** The length of the first part of a track, in which alone `holds(item)`. */
export function countWhile(track, holds) {
  let low = 0;
  let high = track.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (holds(track[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** How many items of a track have happened at a moment. */
export const countAt = (track, moment) => countWhile(track, (item) => !isAfter(item, moment));

/** The last item of a track at a moment. */
export const lastAt = (track, moment) => track[countAt(track, moment) - 1];

/** The last item of each track of a map. */
export const eachAt = (tracks, moment) => [...tracks.values()].map((track) => lastAt(track, moment)).filter(Boolean);

/** The last `limit` items after `from` and up to `to`. */
export function between(track, from, to, limit = Infinity) {
  const end = countAt(track, to);
  return track.slice(Math.max(countAt(track, from), end - limit), end);
}

export class Scene {
  /** Tracks. The journal has sentences for the reader, and `steps` the notes at which to stop. */
  events = [];
  messages = [];
  journal = [];
  steps = [];
  /** Tracks by id or name. `roles` has those events of `nodes` that changed the role. */
  nodes = new Map();
  roles = new Map();
  faults = new Map();
  clients = new Map();
  charts = new Map();
  verdicts = new Map();
  /** The last event of each operation, by its id. */
  ops = new Map();
  /** The kinds of which there were too many to keep. */
  clipped = new Set();
  /** The times of the first and the last event, and the number of the last. */
  begin = 0;
  end = 0;
  seq = 0;
  /** The faults whose end is not yet in the journal, by their ends. */
  #ending = [];
  #listsOps = false;

  constructor(start = { t: 0, type: 'start', format: FORMAT }) {
    this.start = readEvent(start);
    if (this.start?.type !== 'start') throw new Error('it is not a recording, which begins with a "start" event');
    if (this.start.format > FORMAT) throw new Error(`its format ${this.start.format} needs a newer version of Quorate`);
  }

  /** Reads a recording. Throws if it is none, or too long. */
  static of(events) {
    if (events.length > MAX.events) throw new Error(`it has more than ${MAX.events} events`);
    const first = Math.max(
      0,
      events.findLastIndex((event) => event?.type === 'start'),
    );
    const scene = new Scene(events[first] ?? null);
    scene.#listsOps = scene.start.source !== 'live' && events.filter((event) => event?.type === 'op').length <= FEW_OPS;
    scene.append(events.slice(first + 1));
    return scene;
  }

  /** Adds events. One that is older than the scene's end counts as happening then. */
  append(events) {
    for (const event of events
      .map(readEvent)
      .filter(Boolean)
      .sort((a, b) => a.t - b.t)) {
      if (this.seq === 0) this.begin = this.end = event.t;
      this.advance(event.t);
      event.t = this.end;
      event.seq = ++this.seq;
      this.events.push(event);
      this.#index(event);
    }
  }

  #index(event) {
    switch (event.type) {
      case 'node':
        return this.#indexNode(event);
      case 'fault':
        return this.#indexFault(event);
      case 'op':
        return this.#indexOp(event);
      case 'message':
        return this.messages.push(event);
      case 'sample':
        return this.#push('charts', event.chart, event);
      case 'note':
        if (event.step) this.steps.push(event);
        return this.#write(event, 'note', event.text);
      case 'verdict': {
        const track = this.#push('verdicts', event.rule, event);
        if (event.held === false && track?.at(-2)?.held !== false) this.#write(event, 'violation', `Violated: ${event.rule}`);
      }
    }
  }

  /** Adds an event to a track of the map `kind`. Returns the track, or null if the map is full. */
  #push(kind, key, event, limit = MAX[kind]) {
    const tracks = this[kind];
    if (tracks.has(key)) tracks.get(key).push(event);
    else if (tracks.size < limit) tracks.set(key, [event]);
    else this.clipped.add(kind);
    return tracks.get(key) ?? null;
  }

  #write({ t, seq }, kind, text) {
    this.journal.push({ t, seq, kind, text });
  }

  #indexNode(node) {
    const track = this.#push('nodes', node.id, node);
    const before = track?.at(-2);
    node.log ??= before?.log ?? [];
    const elects = node.role === 'leader' || node.role === 'candidate';
    if (!track || (before?.role === node.role && (before.term === node.term || !elects))) return;
    this.#push('roles', node.id, node, MAX.nodes);
    if (node.name) {
      if (before && node.role) this.#write(node, 'role', `${node.name}: ${node.role}`);
    } else if (before || elects) {
      const role = before ? node.role : `already ${node.role}`;
      this.#write(node, node.role === 'leader' ? 'leader' : 'role', `${nameOf(node)} is ${role}${elects ? ` in term ${node.term}` : ''}`);
    }
  }

  #indexFault(fault) {
    const track = this.#push('faults', fault.id, fault);
    if (!track) return;
    if (track.length === 1) this.#write(fault, 'fault', describe(fault));
    const others = this.#ending.filter((other) => other.id !== fault.id);
    if (fault.until > fault.t) others.push(fault);
    else if (others.length < this.#ending.length) this.#write(fault, 'heal', `Ended: ${describe(fault)}`);
    this.#ending = others.sort((a, b) => a.until - b.until);
  }

  /** Lets the time pass until `t`, which may end faults. */
  advance(t) {
    this.end = Math.max(this.end, t);
    while (this.#ending[0]?.until <= this.end) {
      const fault = this.#ending.shift();
      this.#write({ t: fault.until, seq: ++this.seq }, 'heal', `Ended: ${describe(fault)}`);
    }
  }

  #indexOp(op) {
    this.ops.set(op.id, op);
    this.#push('clients', this.clients.has(op.client) || this.clients.size < MAX.clients ? op.client : 'others', op, MAX.clients + 1);
    if (this.#listsOps && op.outcome !== 'open') this.#write(op, op.outcome, `${op.client}: ${op.text}`);
  }

  /** Forgets the oldest part of a live scene, a tenth at a time, but keeps what still holds. */
  trim() {
    if (this.end - this.begin < 1.1 * LIVE_MS && this.events.length < 1.1 * LIVE_EVENTS) return;
    const byAge = momentAt(this.end - LIVE_MS);
    const byCount = this.events.at(-LIVE_EVENTS);
    const edge = byCount && isAfter(byCount, byAge) ? byCount : byAge;
    const cut = (tracks, holds) => {
      for (const [key, track] of tracks) {
        const old = countAt(track, edge);
        track.splice(0, old && holds?.(track[old - 1]) ? old - 1 : old);
        if (!track.length) tracks.delete(key);
      }
    };
    for (const track of [this.events, this.messages, this.journal, this.steps]) track.splice(0, countAt(track, edge));
    cut(this.nodes, (node) => node.role !== 'removed');
    cut(this.roles, (node) => this.nodes.has(node.id));
    cut(this.faults, (fault) => fault.until > edge.t);
    cut(this.verdicts, () => true);
    cut(this.clients);
    cut(this.charts);
    const evidence = new Set([...this.verdicts.values()].flatMap((track) => track.at(-1).ops));
    for (const [id, op] of this.ops) if (!isAfter(op, edge) && !evidence.has(id)) this.ops.delete(id);
    this.begin = edge.t;
  }

  /** The picture at a moment. `link(from, to)` gives the `state` of a link and its `faults`. */
  at(moment) {
    // The first note of an experiment may come before the participants that it introduces.
    const nodes = [...this.nodes.values()].map((track) => lastAt(track, moment) ?? track[0]).filter((node) => node.t <= moment.t);
    nodes.sort((a, b) => a.id - b.id);
    const faults = eachAt(this.faults, moment).filter((fault) => fault.until > moment.t);
    const links = new Map();
    const link = (from, to) => links.get(`${from}-${to}`) ?? { state: 'ok', faults: [] };
    for (const fault of faults) {
      const around = (id) =>
        nodes.flatMap((other) => [
          [id, other.id],
          [other.id, id],
        ]);
      const effect = effectOf(fault);
      for (const [from, to] of fault.kind === 'isolate' && !fault.links.length ? fault.nodes.flatMap(around) : fault.links) {
        const found = link(from, to);
        if (found.state !== 'cut') found.state = effect;
        found.faults.push(fault);
        links.set(`${from}-${to}`, found);
      }
    }
    const members = nodes.filter((node) => !node.name && node.role !== 'removed');
    return { scene: this, moment, nodes, members, faults, link, verdicts: eachAt(this.verdicts, moment) };
  }

  /** Formats a time: the local clock if the scene has one, or else seconds. */
  clock(t, digits = this.start.epoch_ms ? 1 : 3) {
    if (!this.start.epoch_ms) return `${(t / 1000).toFixed(digits)} s`;
    const date = new Date(this.start.epoch_ms + t);
    const parts = [date.getHours(), date.getMinutes(), date.getSeconds()].map((part) => String(part).padStart(2, '0'));
    return parts.join(':') + (digits ? `.${String(date.getMilliseconds()).padStart(3, '0').slice(0, digits)}` : '');
  }

  /** The scene as the text of a file. What `trim` has kept from earlier times comes first. */
  toLines() {
    const firsts = [this.nodes, this.faults, this.verdicts].flatMap((tracks) => [...tracks.values()].map((track) => track[0]));
    const kept = [...this.ops.values(), ...firsts].filter((event) => event.seq < (this.events[0]?.seq ?? Infinity));
    const logs = new Map();
    const toLine = ({ seq, ...event }) => {
      if (event.log && logs.get(event.id) === event.log) delete event.log;
      else if (event.log) logs.set(event.id, event.log);
      return `${JSON.stringify({ ...event, t: Math.max(event.t, this.begin) })}\n`;
    };
    return [{ ...this.start, t: this.begin }, ...kept, ...this.events].map(toLine).join('');
  }
}
