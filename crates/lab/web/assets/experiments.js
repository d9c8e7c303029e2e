// <q-experiments>: the course at `#experiments`, and one experiment at `#experiments/NAME`. The
// reader predicts, then steps through the variants. The answer appears only after a verdict.
// `?run=bug` or `?run=fixed` runs that variant at once.

import { get, scene } from './api.js';
import { announce, fill, h, set } from './dom.js';
import './stage.js';
import { Pane, badge, button, command, nothing, query, setAddress, statusLine } from './widgets.js';

const VARIANTS = { bug: 'With the bug', fixed: 'Without the bug' };

/** The names of the finished experiments, in the browser's storage if that is allowed. */
const finished = {
  key: 'quorate.finished-experiments',
  read() {
    try {
      return new Set(JSON.parse(localStorage.getItem(this.key)));
    } catch {
      return new Set();
    }
  },
  write(names) {
    try {
      localStorage.setItem(this.key, JSON.stringify([...new Set(names)]));
    } catch {
      // The course also works without its marks.
    }
  },
};

/** Text in which backticks mark code. */
const inline = (words) => words.split('`').map((part, at) => (at % 2 ? h('code', {}, part) : part));

/** Text in which blank lines separate paragraphs. */
const prose = (words) =>
  h(
    'div',
    { class: 'prose' },
    words
      .trim()
      .split(/\n\s*\n/)
      .map((paragraph) => h('p', {}, inline(paragraph))),
  );

const address = ({ name }) => `#experiments/${name}`;
const heading = (number, title) => h('h3', { class: 'numbered', tabindex: -1 }, h('span', {}, number), ' ', title);

function course(all, redraw) {
  const done = finished.read();
  const open = all.filter(({ name }) => !done.has(name));
  const begun = open.length < all.length;
  const reset = () => {
    finished.write([]);
    redraw();
  };
  const tile = (experiment) =>
    h(
      'li',
      {},
      h(
        'a',
        { class: 'panel', href: address(experiment), 'data-experiment': experiment.name },
        h('h4', { class: 'numbered' }, h('span', {}, all.indexOf(experiment) + 1), ' ', experiment.title, done.has(experiment.name) && badge('done', 'good')),
        h('p', { class: 'muted' }, inline(experiment.question)),
      ),
    );
  const part = (title, at) =>
    h(
      'section',
      { class: 'course-part' },
      h('h3', {}, h('span', { class: 'muted' }, `Part ${at + 1}`), ' ', title),
      h('ol', { class: 'tiles' }, all.filter((experiment) => experiment.part === title).map(tile)),
    );
  return [
    h(
      'header',
      { class: 'row lesson-head' },
      h(
        'div',
        {},
        h('h2', { tabindex: -1 }, 'Experiments'),
        h('p', { class: 'muted' }, 'Predict what happens, watch it with and without the bug, and let a checker judge. They run in the simulator.'),
      ),
      begun && [h('span', { class: 'muted' }, `${all.length - open.length} of ${all.length} done`), button('reset', 'Reset', reset)],
      open.length > 0 && h('a', { class: 'button primary', href: address(open[0]) }, begun ? 'Continue' : 'Begin'),
    ),
    [...new Set(all.map((experiment) => experiment.part))].map(part),
  ];
}

/** One experiment, from the question to the explanation. */
class Lesson {
  /** The request for a variant. */
  #loading;
  /** What the stage shows: `{variant, verdict}`. */
  #shown;
  #explained = false;

  constructor(all, at) {
    const experiment = (this.experiment = all[at]);
    this.next = all[at + 1];
    this.status = statusLine();
    this.stage = h('q-stage', { hidden: true });
    this.stage.addEventListener('seek', ({ detail }) => detail.atEnd && this.#showVerdict());
    this.choices = experiment.choices.map((choice, value) =>
      h('label', { class: 'choice' }, h('input', { type: 'radio', name: 'prediction', value }), h('span', { class: 'grow' }, inline(choice))),
    );
    this.question = h('fieldset', {}, h('legend', {}, inline(experiment.question)), this.choices);
    this.variants = { bug: this.#variant('bug', experiment.bug), fixed: this.#variant('fixed', experiment.fix) };
    this.watch = h(
      'section',
      { class: 'panel stack lesson-run' },
      heading(3, 'Run it step by step'),
      h(
        'div',
        { class: 'halves' },
        Object.values(this.variants).map(({ element }) => element),
      ),
      this.status,
    );
    this.conclusion = heading(4, 'Understand');
    this.explanation = h(
      'div',
      { class: 'stack' },
      h(
        'p',
        { class: 'row muted' },
        'The explanation appears when a run reaches its verdict.',
        button('reveal', 'Show it now', () => this.#read(), 'small'),
      ),
    );
    const neighbour = (other, label) => other && h('a', { class: 'button', href: address(other), title: other.title }, label);
    this.elements = [
      h(
        'header',
        { class: 'row lesson-head' },
        h(
          'div',
          {},
          h('p', { class: 'muted' }, h('a', { href: '#experiments' }, 'Experiments'), ` / ${experiment.part} / ${at + 1} of ${all.length}`),
          h('h2', { tabindex: -1 }, experiment.title),
        ),
        neighbour(all[at - 1], 'Previous'),
        neighbour(this.next, 'Next'),
      ),
      h(
        'div',
        { class: 'halves' },
        h(
          'section',
          { class: 'panel stack' },
          heading(1, 'The scenario'),
          prose(experiment.scenario),
          h('p', { class: 'notice' }, h('strong', {}, 'The guarantee: '), inline(experiment.guarantee)),
        ),
        h('section', { class: 'panel stack' }, heading(2, 'Predict'), this.question),
      ),
      this.watch,
      this.stage,
      h('section', { class: 'panel stack' }, this.conclusion, this.explanation),
    ];
  }

  /** Runs the variant that the address names. */
  followAddress() {
    const variant = new URLSearchParams(query()).get('run');
    if (Object.hasOwn(VARIANTS, variant)) this.#run(variant);
    else if (variant) this.status.say(`There is no variant “${variant}”.`, 'warn');
  }

  #variant(variant, words) {
    const run = button(`run-${variant}`, `Run ${VARIANTS[variant].toLowerCase()}`, () => this.#run(variant), variant === 'bug' ? 'primary' : null);
    const outcome = h('span', { class: 'row' });
    return { run, outcome, element: h('div', { class: 'variant', 'data-variant': variant }, h('div', { class: 'row' }, run, outcome), prose(words)) };
  }

  async #run(variant) {
    this.#loading?.abort();
    const { signal } = (this.#loading = new AbortController());
    this.status.say('Running…');
    try {
      const events = await scene(`/api/experiments/${this.experiment.name}`, { variant }, signal);
      this.#shown = { variant, verdict: events.findLast(({ type }) => type === 'verdict') };
      this.stage.hidden = false;
      this.stage.load(events);
    } catch (error) {
      if (!signal.aborted) this.status.say(error.message, 'bad');
      return;
    }
    this.status.say();
    setAddress(address(this.experiment), `run=${variant}`);
    for (const [name, { element }] of Object.entries(this.variants)) set(element, { 'aria-current': name === variant });
    this.watch.scrollIntoView();
    this.stage.querySelector('[data-player=next]').focus();
  }

  /** The stage has reached the verdict. */
  #showVerdict() {
    const { variant, verdict } = this.#shown;
    const { outcome, run } = this.variants[variant];
    if (outcome.firstChild) return;
    const [words, tone] = { true: ['guarantee held', 'good'], false: ['guarantee violated', 'bad'] }[verdict?.held] ?? ['undecided', 'warn'];
    fill(
      outcome,
      badge(words, tone),
      button('why', 'Read why', () => this.#read(), 'small'),
    );
    run.classList.remove('primary');
    Object.values(this.variants)
      .find((other) => !other.outcome.firstChild)
      ?.run.classList.add('primary');
    finished.write([...finished.read(), this.experiment.name]);
    this.#explain();
    announce(`${VARIANTS[variant]}: ${words}. The explanation is under the heading Understand.`);
  }

  #read() {
    this.#explain();
    this.conclusion.focus();
  }

  #explain() {
    if (this.#explained) return;
    this.#explained = true;
    const { name, choices, answer, explanation, references, plan } = this.experiment;
    const predicted = this.choices.findIndex((choice) => choice.control.checked);
    const [words, tone] =
      predicted < 0 ? ['The answer: ', ''] : predicted === answer ? ['You predicted it: ', 'good'] : ['Not what you predicted. The answer: ', 'warn'];
    this.question.disabled = true;
    set(this.choices[answer], { 'data-answer': true }).append(badge('answer', 'good'));
    const reference = ({ title, url }) => h('li', {}, /^https?:/.test(url) ? h('a', { href: url, target: '_blank', rel: 'noreferrer' }, title) : title);
    fill(
      this.explanation,
      h('p', { class: `notice ${tone}`, 'data-part': 'answer' }, h('strong', {}, words), inline(choices[answer])),
      h(
        'div',
        { class: 'halves', 'data-part': 'explanation' },
        prose(explanation),
        h(
          'div',
          { class: 'lesson-more' },
          h('h4', {}, 'References'),
          h('ul', {}, references.map(reference)),
          h('h4', {}, 'Change the experiment'),
          h('div', { class: 'muted' }, 'Copy its file, edit it and run it. The Simulator tab opens the recording.'),
          command(`quorate lab show ${name} > mine.toml`),
          h('br'),
          command('quorate lab run mine.toml --variant bug --scene mine.jsonl'),
          plan && h('p', {}, h('a', { href: `#simulator/${name}` }, 'Let the simulator find this bug with random faults')),
          this.next && h('p', {}, h('a', { class: 'button', href: address(this.next) }, `Next: ${this.next.title}`)),
        ),
      ),
    );
  }
}

customElements.define(
  'q-experiments',
  class extends Pane {
    #all;
    #name;

    build() {
      fill(this, nothing('Loading…'));
    }

    async show(name) {
      this.#name = name;
      const first = !this.#all;
      try {
        this.#all ??= await get('/api/experiments');
      } catch (error) {
        fill(
          this,
          h(
            'p',
            { class: 'notice bad', role: 'alert' },
            error.message,
            ' ',
            button('retry', 'Try again', () => this.show(name), 'small'),
          ),
        );
        return;
      }
      if (name !== this.#name) return;
      const at = this.#all.findIndex((experiment) => experiment.name === name);
      const unknown = name && h('p', { class: 'notice warn', role: 'alert' }, `There is no experiment “${name}”.`);
      const lesson = at < 0 ? null : new Lesson(this.#all, at);
      fill(this, lesson?.elements ?? [unknown, course(this.#all, () => this.show())]);
      scrollTo(0, 0);
      lesson?.followAddress();
      // The link that had the focus no longer exists.
      if (!first && document.activeElement === document.body) this.querySelector('h2').focus();
    }
  },
);
