// Roles, faults, operations and charts on one axis of time. Dragging moves the player.
//
// The drawing is renewed only if the scene or the visible range changes. A seek just moves the veil
// that covers the future, so it takes the same time in a recording of any length.

import { duration, h, list, number, set, svg, text } from './dom.js';
import { Drawing } from './lanes.js';
import { byPosition, legend, panel, watchWidth } from './parts.js';
import { lastAt } from './scene.js';

/** In milliseconds: what a live timeline shows at first, and the shortest range. */
const LIVE_SPAN_MS = 30_000;
const MIN_SPAN_MS = 5;

export class Timeline {
  #stage;
  #paths = svg('g');
  #labels = svg('g');
  #image = svg('svg', { role: 'img', 'aria-label': 'Roles, faults and operations over time. Events and Clients have them as text.' });
  #veil = h('div', { class: 'timeline-veil' });
  #readings = h('div');
  #plot = h('div', { class: 'timeline' }, this.#image, this.#veil, this.#readings);
  #spanLabel = h('span', { class: 'timeline-span' });
  #width = 600;
  #scene;
  /** The visible range, in milliseconds. */
  #from = 0;
  #span = LIVE_SPAN_MS;
  #drawing;
  #drawn;

  constructor(stage) {
    this.#stage = stage;
    this.#image.append(this.#paths, this.#labels);
    const key = (kind, d) => [svg('svg', { viewBox: '0 0 16 16', 'aria-hidden': true }, svg('path', { class: `mark-${kind}`, d })), kind];
    const keys = legend([key('election', 'M8 2l5 6-5 6-5-6z'), key('ok', 'M2 5h12v6H2z'), key('failed', 'm4 4 8 8m0-8-8 8'), key('unknown', 'M2 5h12v6H2z')]);
    const zoom = (label, symbol, factor) => h('button', { class: 'small', 'aria-label': label, title: label, onclick: () => this.zoom(factor) }, symbol);
    const tools = h('div', { class: 'row' }, zoom('Zoom out', '−', 2), this.#spanLabel, zoom('Zoom in', '+', 0.5));
    this.element = panel('Timeline', h('div', { class: 'row' }, keys, tools), this.#plot);
    this.#plot.onpointerdown = (event) => {
      if (event.button !== 0) return;
      this.#plot.setPointerCapture(event.pointerId);
      // A finger may be about to scroll the page.
      if (event.pointerType !== 'touch') this.#point(event);
    };
    this.#plot.onpointermove = this.#plot.onpointerup = (event) => this.#point(event);
    watchWidth(this.#plot, (width) => {
      this.#width = Math.floor(width);
      stage.refresh();
    });
  }

  /** Multiplies the visible range around the player's moment. */
  zoom(factor) {
    const { scene, player } = this.#stage;
    this.#span = Math.max(MIN_SPAN_MS, Math.min(this.#span * factor, Math.max(scene.end - scene.begin, player.live ? LIVE_SPAN_MS : 0)));
    this.#centre(player.moment.t);
    this.#stage.refresh();
  }

  #centre(t) {
    const { begin, end } = this.#stage.scene;
    this.#from = Math.max(begin, Math.min(t - this.#span / 2, end - this.#span));
  }

  #point({ offsetX, offsetY, pointerId }) {
    if (!this.#drawing) return;
    const t = this.#drawing.timeAt(offsetX);
    if (!this.#plot.hasPointerCapture(pointerId)) set(this.#plot, { title: this.#drawing.textAt(offsetX, offsetY) ?? 'Drag to move in time' });
    else if (t >= this.#scene.end - this.#span / 1e6) this.#stage.toEnd();
    else this.#stage.seek(t);
  }

  update({ scene, moment, verdicts, following }) {
    if (scene !== this.#scene) {
      this.#scene = scene;
      this.#drawn = null;
      if (!this.#stage.player.live) this.#span = Math.max(MIN_SPAN_MS, scene.end - scene.begin);
      this.#centre(moment.t);
    }
    if (following || moment.t < this.#from || moment.t > this.#from + this.#span) this.#centre(moment.t);
    const culprits = verdicts.filter(({ held }) => held === false).map(({ ops }) => ops[0]);
    const key = [this.#from, this.#span, this.#width, Math.min(scene.end, this.#from + this.#span), culprits].join();
    if (key !== this.#drawn) this.#draw(new Drawing(scene, { from: this.#from, span: this.#span, width: this.#width }, culprits));
    this.#drawn = key;
    set(this.#veil, { hidden: following }).style.transform = `translateX(${Math.round(this.#drawing.x(moment.t))}px)`;
    this.#showReadings(moment);
  }

  #draw(drawing) {
    this.#drawing = drawing;
    text(this.#spanLabel, duration(this.#span));
    set(this.#image, { height: drawing.height });
    list(
      this.#paths,
      Object.entries(drawing.paths),
      byPosition,
      () => svg('path'),
      (path, [kind, d]) => set(path, { class: `mark-${kind}`, d }),
    );
    list(
      this.#labels,
      drawing.labels,
      byPosition,
      () => svg('text'),
      (label, { kind, x, y, content }) => {
        text(set(label, { class: `label-${kind}`, x, y }), content);
      },
    );
  }

  /** The title of each chart, and the values of its lines at the moment. */
  #showReadings(moment) {
    const createChart = () => h('div', { class: 'timeline-chart' }, h('b'), h('div', { class: 'legend' }));
    const createLine = () => h('span', {}, svg('svg', { viewBox: '0 0 16 16', 'aria-hidden': true }, svg('path', { d: 'M0 8h16' })), h('span'));
    list(this.#readings, this.#drawing.charts, byPosition, createChart, (row, { title, track, names, validMs, y }) => {
      row.style.top = `${y}px`;
      text(row.firstChild, title);
      const sample = lastAt(track, moment);
      list(row.lastChild, names, byPosition, createLine, (line, name, index) => {
        const value = sample && moment.t - sample.t < validMs && sample.values[name];
        set(line.firstChild.firstChild, { class: `mark-line mark-line-${index}` });
        text(line.lastChild, `${name}: ${typeof value === 'number' ? number(value) : '–'}`);
      });
    });
  }
}
