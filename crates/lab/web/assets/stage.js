// `<q-stage>` shows a scene at one moment, with a player to choose the moment.
//
// Each view has an `element` and `update(picture)`. Views are updated only after a change and only
// while the stage is visible. The stage fires `seek` with `{t, atEnd}` when the player has moved.

import { Cards } from './cards.js';
import { announce, fill, h, set, text } from './dom.js';
import { Flow } from './flow.js';
import { Links } from './links.js';
import { Logs } from './logs.js';
import { Player } from './player.js';
import { Clients, Faults, Headline, Journal, Verdicts } from './reports.js';
import { Scene, between, momentAt } from './scene.js';
import { Timeline } from './timeline.js';

/** The least time between two announcements of live events, in milliseconds. */
const ANNOUNCE_MS = 2000;

/** An estimated time stays this many milliseconds behind, so that it overtakes no event. */
const LAG_MS = 500;

/** In milliseconds: after a frame that took this long, live numbers rest. Lines of the journal do not. */
const LATE_MS = 25;
const REST_MS = 900;

class Stage extends HTMLElement {
  scene = new Scene();
  /** The controls for faults, if they are allowed. */
  lab = null;
  /** A place for the owner's buttons. */
  actions = h('div', { class: 'row' });
  player = new Player(this);

  #views = {
    headline: new Headline(this),
    faults: new Faults(this),
    verdicts: new Verdicts(this),
    cards: new Cards(this),
    flow: new Flow(this),
    links: new Links(this),
    logs: new Logs(this),
    timeline: new Timeline(this),
    clients: new Clients(),
    journal: new Journal(this),
  };
  #clipped = h('p', { class: 'notice warn', hidden: true });
  #outdated = new Set();
  #evidence;
  /** The browser's clock at time 0 of a live scene. */
  #origin = 0;
  #frame = 0;
  #restUntil = 0;
  #announced = momentAt(0);
  #visible = false;
  #onKey = (event) => this.#press(event);
  #onVisibility = () => document.hidden && this.player.suspend();
  #observer = new ResizeObserver((entries) => {
    const before = this.#visible;
    this.#visible = entries.at(-1).contentRect.width > 0;
    if (!this.#visible) this.player.suspend();
    else if (!before) this.refresh();
  });

  connectedCallback() {
    this.tabIndex = -1;
    this.#observer.observe(this);
    document.addEventListener('keydown', this.#onKey);
    document.addEventListener('visibilitychange', this.#onVisibility);
  }

  disconnectedCallback() {
    this.#visible = false;
    this.#observer.disconnect();
    this.player.suspend();
    document.removeEventListener('keydown', this.#onKey);
    document.removeEventListener('visibilitychange', this.#onVisibility);
  }

  /** Shows a recording, paused at its first step. Throws and changes nothing if it is none. */
  load(events) {
    this.scene = Scene.of(events);
    this.#assemble(false);
    this.player.reset(false);
    this.#render();
  }

  /** Adds live events. A batch that begins with `start` replaces the scene. */
  append(events) {
    const news = this.scene.journal.at(-1);
    if (events[0]?.type === 'start') {
      const epoch = this.scene.start.epoch_ms;
      this.scene = Scene.of(events);
      this.#announced = momentAt(this.scene.end);
      this.#assemble(true);
      // A reader who looks back stays there, unless this is another run of the server.
      if (!this.player.live || epoch !== this.scene.start.epoch_ms) this.player.reset(true);
    } else {
      this.scene.append(events);
    }
    // If all nodes are down, the batches are empty, but the faults must still count down.
    if (events.length) this.#origin = performance.now() - this.scene.end;
    else this.scene.advance(performance.now() - this.#origin - LAG_MS);
    this.scene.trim();
    this.#announce();
    if (this.scene.journal.at(-1) !== news || performance.now() >= this.#restUntil) this.refresh();
  }

  /** Pauses at a time, in milliseconds. */
  seek(t) {
    this.player.jump(momentAt(t));
  }

  /** Goes to the end of a recording, or to the present. */
  toEnd() {
    this.player.toEnd();
  }

  /** Goes back to an operation that a verdict names. The verdicts stay until the player moves on. */
  showEvidence(op) {
    this.#evidence = { scene: this.scene, op, verdicts: this.#picture().verdicts };
    this.player.jump(op);
  }

  /** Adds the controls for faults, or removes them with null. */
  setLab(lab) {
    this.lab = lab;
    this.refresh();
  }

  /** Updates the views, beginning with the next frame. */
  refresh() {
    for (const view of Object.values(this.#views)) this.#outdated.add(view);
    if (this.#visible && this.firstChild) this.#frame ||= requestAnimationFrame(() => this.#render());
  }

  #picture() {
    const { moment, following } = this.player;
    const picture = { ...this.scene.at(moment), following };
    if (this.#evidence?.scene === this.scene && this.#evidence.op.seq === moment.seq) picture.verdicts = this.#evidence.verdicts;
    else this.#evidence = null;
    return picture;
  }

  /** While messages fly, a frame updates only one of the large views, so that it is not late. */
  #render() {
    const began = performance.now();
    cancelAnimationFrame(this.#frame);
    this.#frame = 0;
    const { cards, logs, timeline } = this.#views;
    const picture = this.#picture();
    const later = this.player.running ? [...this.#outdated].filter((view) => [cards, logs, timeline].includes(view)).slice(1) : [];
    this.player.update();
    for (const view of this.#outdated) if (!later.includes(view)) view.update(picture);
    this.#outdated = new Set(later);
    if (later.length) this.#continueRender(began);
    set(this.#clipped, { hidden: !this.scene.clipped.size });
    text(this.#clipped, `There are too many ${[...this.scene.clipped].join(' and ')} to show them all.`);
  }

  #continueRender(began) {
    this.#frame = requestAnimationFrame(() => {
      if (performance.now() - began > LATE_MS) this.#restUntil = began + REST_MS;
      this.#render();
    });
  }

  /** A recording begins with its player and its verdict, a live cluster with its state. */
  #assemble(live) {
    if (this.firstChild) return;
    const view = Object.fromEntries(Object.entries(this.#views).map(([name, { element }]) => [name, element]));
    const main = h('div', { class: 'stage-main' }, live && view.cards, view.logs, view.timeline, view.clients);
    const body = h('div', { class: 'stage-body' }, main, h('div', { class: 'stage-side' }, view.flow, view.links, view.journal));
    const head = h('div', { class: 'stage-head' }, view.headline, live ? this.actions : view.faults);
    if (live) fill(this, head, view.faults, this.#clipped, body, view.verdicts, this.player.element);
    else fill(this, this.player.element, view.verdicts, this.#clipped, head, view.cards, body);
    set(this, { 'data-live': live });
  }

  #announce() {
    const now = momentAt(this.scene.end);
    if (now.t - this.#announced.t < ANNOUNCE_MS) return;
    const lines = between(this.scene.journal, this.#announced, now).filter((line) => line.kind !== 'role');
    if (lines.length && this.#visible && this.player.following)
      announce(
        lines
          .slice(-4)
          .map((line) => line.text)
          .join('. '),
      );
    this.#announced = now;
  }

  #press(event) {
    const { target, key, shiftKey } = event;
    if (!this.#visible || event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey) return;
    if (!(target === document.body || this.contains(target)) || target.matches('select, input:not([type=range])')) return;
    const inPlayer = this.player.element.contains(target);
    if (key === 'ArrowLeft') this.player.step(-1, shiftKey);
    else if (key === 'ArrowRight') this.player.step(1, shiftKey);
    else if (key === 'Home' && inPlayer) this.player.toStart();
    else if (key === 'End' && inPlayer) this.player.toEnd();
    else if (key === ' ' && !target.matches('button, summary')) this.player.toggle();
    else if (key === '+' || key === '=') this.#views.timeline.zoom(0.5);
    else if (key === '-') this.#views.timeline.zoom(2);
    else return;
    event.preventDefault();
  }
}

customElements.define('q-stage', Stage);
