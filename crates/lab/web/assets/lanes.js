// The geometry of the timeline: a few SVG paths and labels for a range of a scene. Marks that share
// a pixel are drawn once, so the size of a drawing depends on its width and not on the events.

import { duration, number } from './dom.js';
import { describe, isUp, nameOf } from './events.js';
import { byName, shorten } from './parts.js';
import { countAt, momentAt } from './scene.js';

/** In pixels: the heights of a lane and of a chart, and the width of a character. */
const LANE = 19;
const CHART = 44;
const CHARACTER = 6.4;

/** A live chart has a gap if there was no sample for this many milliseconds. */
const SAMPLE_VALID_MS = 2500;

const MAX_FAULT_LANES = 5;
const MAX_LINES = 8;

/** The kinds of paths, from the back to the front. */
const KINDS = ['grid', 'idle', 'state', 'leader', 'stopped', 'campaign', 'election', 'fault', 'ok', 'unknown', 'failed', 'culprit'];

/** The least of the factors times a power of ten that is at least `value`. */
function roundUp(value, factors = [1, 2, 5]) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * (factors.find((factor) => factor * power >= value) ?? 10);
}

export class Drawing {
  paths = Object.fromEntries(KINDS.map((kind) => [kind, '']));
  labels = [];
  charts = [];
  height = 20;
  #scene;
  #from;
  #to;
  #left;
  #right;
  #hints = [];

  /** `culprits` are the ids of the operations that broke a guarantee. */
  constructor(scene, { from, span, width }, culprits) {
    this.#scene = scene;
    this.#from = from;
    this.#to = from + span;
    // The role of a participant gets a lane only if it changes.
    const roles = [...scene.roles.values()].filter((track) => !track[0].name || track.length > 1).sort((a, b) => a[0].id - b[0].id);
    const names = [...roles.map((track) => nameOf(track[0])), ...scene.clients.keys()];
    this.#left = Math.round(Math.min(width / 4, 12 + CHARACTER * Math.max(7, ...names.map((name) => name.length))));
    this.#right = width - 10;
    for (const track of roles) this.#drawRoles(track);
    this.#drawFaults();
    for (const [client, track] of [...scene.clients].sort(([a], [b]) => byName(a, b))) this.#drawOps(client, track, culprits);
    this.#drawAxis();
    for (const track of scene.charts.values()) this.#drawChart(track);
  }

  /** The position of a time, inside the plot. */
  x(t) {
    const share = Math.max(0, Math.min(1, (t - this.#from) / (this.#to - this.#from)));
    return Math.round(this.#left + share * (this.#right - this.#left));
  }

  /** The time of a position, inside the range. */
  timeAt(x) {
    const share = Math.max(0, (x - this.#left) / (this.#right - this.#left));
    return Math.min(this.#to, this.#from + share * (this.#to - this.#from));
  }

  /** The description of the mark at a position, if there is one. */
  textAt(x, y) {
    return this.#hints.findLast((hint) => Math.abs(hint.y - y) <= LANE / 2 && x >= hint.left - 3 && x <= hint.right + 3)?.describe();
  }

  /** Adds a label if enough of it fits into `space` pixels. */
  #label(kind, x, y, content, space = Infinity) {
    const length = Math.floor(space / CHARACTER);
    if (length >= Math.min(6, content.length)) this.labels.push({ kind, x, y: y + 4, content: shorten(content, length) });
  }

  /** Adds a lane and returns its middle. */
  #lane(name, height = LANE) {
    this.height += height;
    const y = this.height - Math.min(10, height / 2);
    this.#label('lane', 0, y, name, this.#left - 6);
    return y;
  }

  #bar(kind, { left, right, y }, height) {
    this.paths[kind] += `M${left} ${y - height / 2}H${Math.max(right - 1, left + 2)}v${height}H${left}z`;
  }

  /** The part of a track that is in the range, with one more item on each side. */
  #visible(track) {
    return track.slice(Math.max(0, countAt(track, { t: this.#from, seq: 0 }) - 1), countAt(track, momentAt(this.#to)) + 1);
  }

  #drawAxis() {
    const { start } = this.#scene;
    const step = Math.max(1, roundUp(((this.#to - this.#from) * 80) / Math.max(80, this.#right - this.#left)));
    const digits = Math.max(0, 3 - Math.floor(Math.log10(step)));
    for (let t = Math.ceil((this.#from + start.epoch_ms) / step) * step - start.epoch_ms; t <= this.#to; t += step) {
      this.paths.grid += `M${this.x(t) + 0.5} 16V${this.height}`;
      if (this.x(t) < this.#right - 22) this.#label('tick', this.x(t), 6, this.#scene.clock(t, digits));
    }
  }

  #drawRoles(track) {
    const y = this.#lane(nameOf(track[0]));
    const drawn = {};
    this.#visible(track).forEach((node, index, changes) => {
      const box = { left: this.x(node.t), right: this.x(changes[index + 1]?.t ?? this.#scene.end), y };
      const quiet = node.role === 'follower' || !node.role ? 'idle' : 'state';
      const kind = node.role === 'leader' ? 'leader' : node.role.endsWith('candidate') ? 'campaign' : isUp(node) ? quiet : 'stopped';
      if (node.t > this.#to || drawn[kind] === box.right) return;
      drawn[kind] = box.right;
      this.#bar(kind, box, kind === 'idle' ? 2 : 16);
      // A live election is often over between two samples, and only its winner is seen.
      const elected = !node.name && node !== track[0] && (kind === 'leader' || node.role === 'candidate');
      if (elected && node.t >= this.#from && !(box.left < drawn.election + 10)) {
        drawn.election = box.left;
        this.paths.election += `M${box.left} ${y - 7}l6 7-6 7-6-7z`;
      }
      const content = kind === 'leader' && !node.name ? `leader, term ${node.term}` : node.role;
      const space = box.right - box.left - 12;
      const fitting = content.length * CHARACTER <= space ? content : node.role;
      if (kind !== 'idle') this.#label(kind, box.left + 9, y, fitting, space);
      this.#hints.push({ ...box, describe: () => `${nameOf(node)}: ${content}` });
    });
  }

  #drawFaults() {
    const { faults, end, start } = this.#scene;
    if (!faults.size && start.source !== 'live') return;
    const lanes = [{ y: this.#lane('faults'), right: 0 }];
    for (const track of faults.values()) {
      const fault = track.at(-1);
      if (track[0].t > this.#to || Math.max(fault.until, track[0].t) < this.#from) continue;
      const left = this.x(track[0].t);
      const isFree = (lane) => lane.right <= left;
      if (!lanes.some(isFree) && lanes.length < MAX_FAULT_LANES) lanes.push({ y: this.#lane(''), right: 0 });
      const lane = lanes.find(isFree) ?? lanes.at(-1);
      const box = { left, right: Math.max(left + 3, this.x(Math.min(fault.until, end))), y: lane.y };
      this.#bar('fault', box, 15);
      if (isFree(lane)) this.#label('fault', left + 5, lane.y, describe(fault), box.right - left - 8);
      lane.right = Math.max(lane.right, box.right);
      this.#hints.push({ ...box, describe: () => describe(fault) });
    }
  }

  #drawOps(client, track, culprits) {
    const { ops, end, start } = this.#scene;
    const labelled = (start.source === 'experiment' || (start.source !== 'live' && ops.size <= 40)) && track.length <= 24;
    const y = this.#lane(client, labelled ? 32 : 14);
    const boxes = [];
    const drawn = {};
    for (const op of track) {
      const open = op.outcome === 'open';
      if (op.since > this.#to || (open ? ops.get(op.id) !== op : op.t < this.#from)) continue;
      const kind = open ? 'unknown' : op.outcome;
      const box = { left: this.x(op.since), right: this.x(open ? end : op.t), y, op, guilty: culprits.includes(op.id) };
      if (!box.guilty && box.left >= drawn[kind]?.left && box.right < drawn[kind].right + 3) continue;
      drawn[kind] = box;
      boxes.push(box);
      if (kind === 'failed') this.paths.failed += `M${box.left} ${y}H${box.right}m-3-3 6 6m0-6-6 6`;
      else this.#bar(kind, labelled ? { ...box, right: Math.max(box.right, box.left + 6) } : box, kind === 'ok' ? 8 : 7);
      if (box.guilty) this.#bar('culprit', { left: box.left - 4, right: Math.max(box.right, box.left + 5) + 5, y }, 14);
      this.#hints.push({ ...box, describe: () => `${op.client}: ${op.text} (${op.outcome}${open ? '' : `, ${duration(op.t - op.since)}`})` });
    }
    if (labelled) this.#labelOps(boxes.sort((a, b) => b.left - a.left));
  }

  /** Labels begin at their operations, from the right. One at the edge extends to the left instead. */
  #labelOps(boxes) {
    let limit = this.#right;
    const culprit = boxes.find(({ guilty }) => guilty);
    const covers = (box) => culprit && !box.guilty && box.left >= culprit.left && box.left < culprit.left + 80 * CHARACTER;
    boxes
      .filter((box) => !covers(box))
      .forEach(({ left, y, op, guilty }, index) => {
        if (left > limit) return;
        const x = index && !guilty ? left : Math.max(this.#left, Math.min(left, limit - (Math.min(op.text.length, 40) + 1) * CHARACTER));
        const before = this.labels.length;
        const kind = guilty ? 'culprit' : 'op';
        if (x < left) this.#label(`${kind} label-end`, limit - 4, y - 15, op.text, limit - x);
        else this.#label(kind, x, y - 15, op.text, limit - x);
        if (this.labels.length > before) limit = x - 6;
      });
  }

  #drawChart(track) {
    const { chart, unit } = track[0];
    const title = unit && unit !== chart.toLowerCase() ? `${chart} (${unit})` : chart;
    const validMs = this.#scene.start.source === 'live' ? SAMPLE_VALID_MS : Infinity;
    const samples = this.#visible(track);
    const lines = new Map();
    let most = 0;
    // Each column of pixels keeps its extremes, so that no peak disappears.
    samples.forEach(({ t, values }, position) => {
      for (const name in values) {
        if (!lines.has(name) && lines.size < MAX_LINES) lines.set(name, []);
        const points = lines.get(name) ?? [];
        const [x, value, last] = [this.x(t), values[name], points.at(-1)];
        const joined = last?.position === position - 1 && t - samples[position - 1].t < validMs;
        if (last?.x === x) Object.assign(last, { low: Math.min(last.low, value), high: Math.max(last.high, value), value, position });
        else points.push({ x, low: value, high: value, value, position, joined });
        most = Math.max(most, value);
      }
    });
    const names = [...lines.keys()].sort((a, b) => (b === 'ok') - (a === 'ok') || byName(a, b));
    this.charts.push({ title, track, names, validMs, y: this.height + 8 });
    const characters = names.reduce((sum, name) => sum + name.length + 11, 0);
    const rows = (characters + title.length + 4) * CHARACTER < this.#right ? 1 : 1 + Math.ceil((characters * CHARACTER) / this.#right);
    const top = this.height + 15 + 17 * rows;
    const height = this.#scene.steps.length ? 2 * CHART : CHART;
    const scale = most > 1e-6 ? roundUp(most, [1, 2, 3, 4, 6, 8]) : 1;
    const y = (value) => (top + height * (1 - Math.max(0, value) / scale)).toFixed(1);
    this.height = top + height + 4;
    this.paths.grid += `M${this.#left} ${top + 0.5}H${this.#right}M${this.#left} ${top + height + 0.5}H${this.#right}`;
    this.#label('scale', this.#left - 6, top + 2, number(scale));
    this.#label('scale', this.#left - 6, top + height - 2, '0');
    const segment = ({ x, low, high, value, joined }, index, points) => {
      const dot = joined || points[index + 1]?.joined ? '' : 'm-1.5-1.5h3v3h-3z';
      return `${joined ? 'L' : 'M'}${x} ${y(low)}${low < high ? `V${y(high)}V${y(value)}` : ''}${dot}`;
    };
    names.forEach((name, index) => {
      const kind = `line mark-line-${index}`;
      this.paths[kind] = (this.paths[kind] ?? '') + lines.get(name).map(segment).join('');
    });
  }
}
