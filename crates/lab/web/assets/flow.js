// The nodes on a ring, and the messages between them.
//
// Moving messages are the only work of the page in each frame. They are drawn on a small canvas
// above the SVG, which needs no layout, and their number does not depend on the load. While the
// player is paused, or if the reader prefers reduced motion, the last messages rest on their links.

import { h, list, number, set, svg, text } from './dom.js';
import { nameOf } from './events.js';
import { byId, byPosition, legend, panel, shorten, watchWidth } from './parts.js';
import { between, countAt, isAfter, momentAt } from './scene.js';

const WIDTH = 320;
const HEIGHT = 256;

/** In milliseconds: the flight of a symbol, and the least pause between two of a kind on a link. */
const FLIGHT_MS = 800;
const SPACING_MS = 380;

/** How many milliseconds of the scene a resting picture covers, unless it is a step. */
const RECENT_MS = 500;

/** The most messages that one picture looks at, and the most symbols in flight. */
const MAX_MESSAGES = 300;
const MAX_FLYING = 100;

const SHAPES = {
  entries: 'M-4-4h8v8h-8z',
  heartbeat: 'M-3 0a3 3 0 1 0 6 0 3 3 0 1 0-6 0',
  vote: 'M0-6 6 0 0 6-6 0z',
  request: 'M0-5 5 4H-5z',
  snapshot: 'M-7-3h14v6H-7z',
  lost: 'M-4-4 4 4M4-4-4 4',
};
const PATHS = Object.fromEntries(Object.entries(SHAPES).map(([name, shape]) => [name, new Path2D(shape)]));
const KINDS = { __proto__: null, append: 'entries', heartbeat: 'heartbeat', vote: 'vote', transfer: 'vote', snapshot: 'snapshot' };
const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)');
const darkScheme = matchMedia('(prefers-color-scheme: dark)');

/** The centre and radius of each node, by id. */
function arrange(nodes) {
  const count = nodes.length;
  const named = nodes.some((node) => node.name);
  const radius = count > 9 ? 12 : count > 6 ? 14 : named || count > 3 ? 19 : 24;
  const angles = nodes.map((_, index) => (2 * Math.PI * index) / count - (count === 2 ? Math.PI / 2 : 0));
  const lowest = Math.max(...angles.map((angle) => 1 - Math.cos(angle)));
  const margin = radius + 18;
  return new Map(
    nodes.map(({ id }, index) => {
      const y = count < 3 ? HEIGHT / 2 : margin + ((HEIGHT - 2 * margin) * (1 - Math.cos(angles[index]))) / lowest;
      return [id, { x: WIDTH / 2 + (count > 6 && !named ? 126 : 114) * Math.sin(angles[index]), y, radius }];
    }),
  );
}

/** Maps 0 to 1 onto a link. Each direction keeps to its right; `aside` moves further right. */
function route(from, to) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  const [dx, dy] = [(to.x - from.x) / length, (to.y - from.y) / length];
  const margin = from.radius + 4;
  return (share, aside = 0, back = 0) => {
    const along = margin + share * (length - 2 * margin) - back;
    const right = from.radius / 4 + aside;
    return [from.x + dx * along - dy * right, from.y + dy * along + dx * right];
  };
}

export class Flow {
  #stage;
  #wires = svg('g');
  #nodes = svg('g');
  #resting = svg('g');
  #canvas = h('canvas', { 'aria-hidden': true });
  #transcript = h('ul', { class: 'flow-transcript', 'aria-label': 'The last messages' });
  /** The symbols of the legend, which also give the canvas the colours of the theme. */
  #symbols = Object.fromEntries(Object.entries(SHAPES).map(([shape, d]) => [shape, svg('path', { d, 'data-shape': shape })]));
  #colours = {};
  #theme;
  #flying = [];
  #frame = 0;
  #onScreen = false;
  #shown = momentAt(Infinity);

  constructor(stage) {
    this.#stage = stage;
    const label = 'The nodes and their messages. Pause the player for a list of the last messages.';
    const ring = svg('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: 'img', 'aria-label': label }, this.#wires, this.#nodes, this.#resting);
    const keys = Object.entries(this.#symbols).map(([name, path]) => [svg('svg', { viewBox: '-8 -8 16 16', 'aria-hidden': true }, path), name]);
    this.element = panel('Messages', legend([['Answers are hollow']]), h('div', { class: 'flow' }, ring, this.#canvas), legend(keys), this.#transcript);
    new IntersectionObserver((entries) => (this.#onScreen = entries.at(-1).isIntersecting)).observe(this.#canvas);
    watchWidth(this.#canvas, (width) => {
      this.#canvas.width = width * devicePixelRatio;
      this.#canvas.height = (this.#canvas.width * HEIGHT) / WIDTH;
    });
  }

  update({ scene, moment, nodes, members, link }) {
    set(this.element, { hidden: nodes.length < 2 || !(members.length || scene.messages.length) });
    const places = arrange(nodes);
    const { running } = this.#stage.player;
    const since = (from) => between(scene.messages, from, moment, MAX_MESSAGES).filter(({ from, to }) => from !== to && places.has(from) && places.has(to));
    const step = Math.min(countAt(scene.steps, { t: moment.t, seq: moment.seq - 1 }), scene.steps.length - 1);
    const horizon = scene.steps.length ? (scene.steps[step - 1] ?? momentAt(-Infinity)) : momentAt(moment.t - RECENT_MS);
    const recent = since(horizon);
    const moving = running && !reducedMotion.matches;
    if (!moving) this.#flying = [];
    else if (this.#onScreen) this.#launch(symbolsOf(isAfter(this.#shown, horizon) ? since(this.#shown) : recent, places));
    this.#shown = moment;
    this.#showNodes(nodes, places);
    this.#showWires(nodes, places, link, recent);
    this.#showResting(moving ? [] : symbolsOf(recent, places));
    const name = (id) => nameOf(nodes.find((node) => node.id === id));
    set(this.#transcript, { hidden: running });
    list(
      this.#transcript,
      running ? [] : recent.slice(-4),
      byPosition,
      () => h('li'),
      (item, { from, to, kind, count, lost, text: says }) => {
        const what = says || kind.replace('request_', '').replace('_', ' ');
        text(item, `${name(from)} → ${name(to)}${lost ? ' (lost)' : ''}: ${what}${count > 1 ? ` × ${number(count)}` : ''}`);
      },
    );
  }

  #showNodes(nodes, places) {
    const create = () => svg('g', { class: 'flow-node' }, svg('circle'), svg('text', { dy: '0.35em' }), svg('text', { class: 'flow-caption' }));
    list(this.#nodes, nodes, byId, create, (group, node) => {
      const { x, y, radius } = places.get(node.id);
      const [circle, name, caption] = set(group, { transform: `translate(${x} ${y})`, 'data-as': node.role }).children;
      set(circle, { r: radius });
      text(
        name,
        node.name
          ? node.name
              .split(/[\s-]+/, 2)
              .map((word) => word[0])
              .join('')
              .toUpperCase()
          : nameOf(node),
      );
      const role = nodes.length > 5 && node.role === 'follower' ? '' : node.role;
      text(set(caption, { y: y < HEIGHT / 2 - 1 ? -radius - 6 : radius + 14 }), shorten(node.name || role, 16));
    });
  }

  /** Idle links are left out among many nodes, and among participants that are not members. */
  #showWires(nodes, places, link, recent) {
    const used = new Set(recent.map(({ from, to }) => `${from}-${to}`));
    const paths = { idle: '', ok: '', delay: '', lossy: '', cut: '', cross: '' };
    for (const from of nodes) {
      for (const to of nodes) {
        const { state } = link(from.id, to.id);
        const idle = state === 'ok' && !used.has(`${from.id}-${to.id}`);
        if (from === to || (idle && (nodes.length > 4 || from.name || to.name))) continue;
        const at = route(places.get(from.id), places.get(to.id));
        paths[idle ? 'idle' : state] += `M${at(0)}L${at(1)}M${at(1)}L${at(1, 4, 7)}`;
        if (state === 'cut') paths.cross += `M${at(0.4, -4, -4)}L${at(0.4, 4, 4)}M${at(0.4, 4, -4)}L${at(0.4, -4, 4)}`;
      }
    }
    list(
      this.#wires,
      Object.entries(paths),
      byPosition,
      () => svg('path'),
      (path, [state, d]) => set(path, { class: `wire link-${state}`, d }),
    );
  }

  #showResting(symbols) {
    list(
      this.#resting,
      symbols,
      byPosition,
      () => svg('path'),
      (path, { at, rank, shape, hollow }) => {
        set(path, { d: SHAPES[shape], 'data-shape': shape, 'data-hollow': hollow, transform: `translate(${at([0.6, 0.75, 0.3, 0.15, 0.45][rank % 5])})` });
      },
    );
  }

  #launch(symbols) {
    const now = performance.now();
    const fresh = new Set(this.#flying.filter(({ since }) => now - since < SPACING_MS).map(({ key }) => key));
    for (const symbol of symbols) {
      if (!fresh.has(symbol.key) && this.#flying.length < MAX_FLYING) this.#flying.push({ ...symbol, since: now });
    }
    const theme = `${document.documentElement.dataset.theme} ${darkScheme.matches}`;
    if (theme !== this.#theme) for (const shape in SHAPES) this.#colours[shape] = getComputedStyle(this.#symbols[shape]).color;
    this.#theme = theme;
    if (this.#flying.length) this.#frame ||= requestAnimationFrame((time) => this.#draw(time));
  }

  #draw(now) {
    const pen = this.#canvas.getContext('2d');
    const scale = this.#canvas.width / WIDTH;
    // Symbols of one link start one after the other, and a lost one ends halfway.
    const progress = ({ since, rank }) => (now - since) / FLIGHT_MS - 0.12 * rank;
    this.#flying = this.#flying.filter((symbol) => progress(symbol) < (symbol.shape === 'lost' ? 0.4 : 1));
    pen.reset();
    pen.lineWidth = 1.5;
    for (const symbol of this.#flying) {
      if (progress(symbol) < 0) continue;
      const [x, y] = symbol.at(progress(symbol));
      pen.setTransform(scale, 0, 0, scale, x * scale, y * scale);
      pen.fillStyle = pen.strokeStyle = this.#colours[symbol.shape];
      if (symbol.hollow) pen.stroke(PATHS[symbol.shape]);
      else pen.fill(PATHS[symbol.shape]);
    }
    this.#frame = this.#flying.length ? requestAnimationFrame((time) => this.#draw(time)) : 0;
  }
}

/** One symbol for each link and kind of message. `rank` counts those of a link. */
function symbolsOf(messages, places) {
  const symbols = new Map();
  const ranks = new Map();
  for (const { from, to, kind, lost } of messages) {
    const shape = lost ? 'lost' : (KINDS[kind.replace('_answer', '')] ?? 'request');
    const hollow = lost || kind.endsWith('_answer');
    const link = `${from}-${to}`;
    const key = `${link} ${shape} ${hollow}`;
    if (symbols.has(key)) continue;
    ranks.set(link, (ranks.get(link) ?? -1) + 1);
    symbols.set(key, { key, shape, hollow, rank: ranks.get(link), at: route(places.get(from), places.get(to)) });
  }
  return [...symbols.values()];
}
