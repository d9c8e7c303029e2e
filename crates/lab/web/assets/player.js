// The player owns the moment that the stage shows. It is paused, plays, or follows a live scene.

import { announce, duration, fill, h, set, text } from './dom.js';
import { icon, outline, select } from './parts.js';
import { countAt, isAfter, lastAt, momentAt } from './scene.js';

/** Milliseconds between two pictures while playing. Only the messages move in each frame. */
const TICK_MS = 100;

/** Playing rests at each step, for so many milliseconds per character, and then travels to the next. */
const READ_MS = 45;
const TRAVEL_MS = 1500;

/** The positions of the slider. */
const POSITIONS = 1000;

export class Player {
  /** Whether the scene still grows, and whether the player stays at its end. */
  live = false;
  following = false;
  #stage;
  #moment = momentAt(0);
  #timer = 0;
  #narrated;

  #buttons = {
    start: this.#button('start', 'Go to the beginning', () => this.toStart()),
    back: this.#button('back', 'Step back', (event) => this.step(-1, event.shiftKey)),
    play: this.#button('play', 'Play', () => this.toggle()),
    next: this.#button('next', 'Next step', (event) => this.step(1, event.shiftKey)),
    end: this.#button('end', 'Go to the end', () => this.toEnd()),
  };
  #slider = h('input', { type: 'range', max: POSITIONS, 'aria-label': 'Time', oninput: () => this.#slide() });
  #clock = h('span', { class: 'player-clock' });
  #speed = select({ 'aria-label': 'Speed' }, [0.01, 0.1, 0.5, 1, 2, 10], 1, (speed) => `${speed}×`);
  #narration = h('p', { class: 'player-note' });

  constructor(stage) {
    this.#stage = stage;
    const controls = h('div', { class: 'row' }, Object.values(this.#buttons), this.#slider, this.#clock, this.#speed);
    this.element = h('section', { class: 'panel player', 'aria-label': 'Player' }, controls, this.#narration);
  }

  #button(name, label, onclick) {
    return h('button', { 'data-player': name, 'aria-label': label, title: label, onclick }, h('span'), icon(name));
  }

  get #scene() {
    return this.#stage.scene;
  }

  get #first() {
    return this.#scene.steps[0] ?? momentAt(this.#scene.begin);
  }

  get #last() {
    return { t: this.#scene.end, seq: this.#scene.seq };
  }

  /** The moment to show, which is always inside the scene. */
  get moment() {
    if (this.following || isAfter(this.#moment, this.#last)) return this.#last;
    return this.#moment.t < this.#scene.begin ? momentAt(this.#scene.begin) : this.#moment;
  }

  get atEnd() {
    return !isAfter(this.#last, this.moment);
  }

  /** Whether time passes. */
  get running() {
    return this.following || this.#timer !== 0;
  }

  /** Begins with a new scene. */
  reset(live) {
    this.live = live;
    if (live) this.toEnd();
    else this.toStart();
  }

  toStart() {
    this.jump(this.#first);
  }

  toEnd() {
    this.jump(this.#last);
    this.following = this.live;
  }

  /** Pauses at a moment. */
  jump(moment) {
    this.suspend();
    this.following = false;
    this.#move(moment);
  }

  /** Stops playing, but not following. */
  suspend() {
    clearTimeout(this.#timer);
    this.#timer = 0;
    this.#stage.refresh();
  }

  #move({ t, seq }) {
    this.#moment = { t, seq };
    this.#stage.refresh();
    this.#stage.dispatchEvent(new CustomEvent('seek', { detail: { t: this.moment.t, atEnd: this.atEnd } }));
  }

  /** Goes to the next (1) or previous (-1) step, or else line of the journal; if `fine`, event. */
  step(direction, fine) {
    const { steps, journal, events, begin } = this.#scene;
    const stops = fine ? events : ([steps, journal].find((track) => track.length) ?? events);
    const count = countAt(stops, this.moment);
    const onStop = count > 0 && !isAfter(this.moment, stops[count - 1]);
    const stop = stops[direction > 0 ? count : count - (onStop ? 2 : 1)];
    if (stop) this.jump(stop);
    else if (direction > 0) this.toEnd();
    else if (stops !== steps && this.moment.t > begin) this.jump(momentAt(begin));
    if (stop?.text && stops !== steps) announce(stop.text);
  }

  /** Plays or pauses. */
  toggle() {
    if (this.running) return this.jump(this.moment);
    if (this.atEnd && !this.live) this.toStart();
    this.#schedule(0);
    this.#stage.refresh();
  }

  #schedule(restMs) {
    const since = performance.now() + restMs;
    this.#timer = setTimeout(() => this.#advance(performance.now() - since), restMs + TICK_MS);
  }

  #advance(elapsedMs) {
    const { steps, begin } = this.#scene;
    const speed = Number(this.#speed.value);
    const count = countAt(steps, this.moment);
    const goal = steps[count] ?? this.#last;
    const pace = steps.length ? (goal.t - (steps[count - 1]?.t ?? begin)) / TRAVEL_MS : 1;
    const t = this.moment.t + elapsedMs * pace * speed;
    if (t >= goal.t && !goal.step) return this.toEnd();
    this.#schedule(t < goal.t ? 0 : (goal.text.length * READ_MS) / Math.max(speed, 0.5));
    this.#move(t < goal.t ? momentAt(t) : goal);
  }

  #slide() {
    const { begin, end } = this.#scene;
    const share = this.#slider.value / POSITIONS;
    if (share === 1) this.toEnd();
    else this.jump(momentAt(begin + share * (end - begin)));
  }

  update() {
    const { moment, live, following, running, atEnd } = this;
    const { begin, end, steps } = this.#scene;
    const buttons = this.#buttons;
    // A button with `disabled` would lose the focus.
    for (const button of [buttons.start, buttons.back]) set(button, { 'aria-disabled': !isAfter(moment, this.#first) });
    for (const button of [buttons.next, buttons.end]) set(button, { 'aria-disabled': live ? following : atEnd });
    const action = running ? 'Pause' : 'Play';
    set(buttons.play, { 'aria-label': action, title: action, class: live || steps.length ? null : 'primary' });
    set(buttons.play.querySelector('path'), { d: outline(action.toLowerCase()) });
    const next = steps.length && this.#scene.verdicts.size && countAt(steps, moment) === steps.length ? 'Verdict' : 'Next step';
    set(buttons.next, { 'aria-label': next, title: next, class: steps.length ? 'primary' : null });
    text(buttons.next.firstChild, steps.length ? next : '');
    if (live) text(set(buttons.end, { 'aria-label': 'Go live', title: null, class: following ? null : 'primary' }).firstChild, 'Go live');

    const position = atEnd ? POSITIONS : Math.round((POSITIONS * (moment.t - begin)) / (end - begin || 1));
    if (Number(this.#slider.value) !== position) this.#slider.value = position;
    const clock = following ? 'Live' : this.#scene.clock(moment.t);
    set(this.#slider, { 'aria-valuetext': clock });
    text(this.#clock, live && !following ? `${duration(Math.ceil((end - moment.t) / 1000) * 1000)} ago` : clock);
    set(this.element, { 'data-following': following });
    this.#narrate();
  }

  /** Shows the current step of a recording, or else the last line of its journal. */
  #narrate() {
    const { steps, journal } = this.#scene;
    set(this.#narration, { hidden: this.live });
    const note = lastAt(steps.length ? steps : journal, this.moment) ?? null;
    if (this.live || note === this.#narrated) return;
    this.#narrated = note;
    const label = note?.step && `Step ${countAt(steps, note)} of ${steps.length}`;
    const parts = (note?.text ?? 'Play, step, or drag the timeline.').split('`').map((part, index) => (index % 2 ? h('code', {}, part) : part));
    fill(this.#narration, label && [h('b', {}, label), ' '], parts);
    if (label) announce(`${label}. ${note.text}`);
  }
}
