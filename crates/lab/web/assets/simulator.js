// <q-simulator>: runs a seed or a plan and plays the result; changes and shrinks the plan; saves and opens
// plans and recordings. The address holds the plan of the last run. It never touches the live cluster.

import { get, parseLines, post, scene } from './api.js';
import { download, fileButton, fill, h, set, toast } from './dom.js';
import { PlanEditor, describe } from './plan-editor.js';
import { fromQuery, planOf, toQuery } from './plan-link.js';
import { parse, withSettings } from './plan.js';
import './stage.js';
import { Pane, button, enable, field, form, query, refill, setAddress, statusLine } from './widgets.js';

/** The largest file that can be opened, in MiB. */
const FILE_MIB = 64;

const INTRODUCTION = [
  ['Run a seed', 'A seed becomes a plan of faults and client operations. The real code runs it in simulated time, with the same result every time.'],
  ['Plant a bug', 'Correct code keeps its guarantees. Choose a bug and run its seed to see which operation exposes it.'],
  ['Shrink and share', 'Shrinking removes what the failure does not need. Send the address or save the plan, and anyone can replay it.'],
];

customElements.define(
  'q-simulator',
  class extends Pane {
    #bugs = [];
    /** Cancels the running job. */
    #job;
    /** What the stage shows: `{events, plan, query, decided, violation}`. A recording from a file has no plan and no query. */
    #shown;

    build() {
      this.seed = h('input', { name: 'seed', value: 1, required: true, inputmode: 'numeric', pattern: '\\d{1,20}', title: 'A whole number' });
      this.bug = h('select', { name: 'bug', onchange: () => this.#plant() }, h('option', { value: '' }, 'none'));
      this.hint = h('p', { class: 'muted sim-hint' });
      this.status = statusLine();
      this.stage = h('q-stage', { hidden: true });
      this.editor = new PlanEditor({ changed: () => this.#edited(), run: () => this.#runPlan(), seek: (t) => this.#shown && this.stage.seek(t) });
      this.savePlan = button('save-plan', 'Save plan', () => download(`plan-${this.editor.plan.settings.entry.seed}.jsonl`, this.editor.text));
      this.saveScene = button('save-scene', 'Save recording', () =>
        download('recording.jsonl', this.#shown.events.map((event) => `${JSON.stringify(event)}\n`).join('')),
      );
      this.again = button('run-plan', 'Run the plan', () => this.#runPlan());
      this.verdict = button('verdict', 'Go to the verdict', () => this.stage.toEnd());
      this.shrink = button('shrink', 'Shrink', () => this.#shrink());
      this.share = button('share', 'Copy link', () => this.#copyLink());
      this.cancel = button('cancel', 'Cancel', () => this.#job.abort());
      this.actions = h('div', { class: 'row' }, this.cancel, this.again, this.verdict, this.shrink, this.share);
      this.introduction = h(
        'div',
        { class: 'tiles' },
        INTRODUCTION.map(([title, words]) => h('section', { class: 'panel' }, h('h3', {}, title), h('p', { class: 'muted' }, words))),
      );
      fill(
        this,
        h('h2', { class: 'sr-only' }, 'Simulator'),
        form(
          { class: 'panel row sim-start' },
          () => this.#runSeed(this.seed.value),
          field('Seed', this.seed),
          field('Planted bug', this.bug),
          h('button', { class: 'primary', 'data-action': 'run-seed' }, 'Run the seed'),
          button('random', 'Random seed', () => this.#runSeed(Math.floor(Math.random() * 1e6))),
          h(
            'div',
            { class: 'row sim-files' },
            fileButton('Open…', FILE_MIB, (content, name) => this.#open(content, name)),
            this.savePlan,
            this.saveScene,
          ),
          this.hint,
        ),
        this.editor.element,
        h('div', { class: 'row sim-result' }, this.status, this.actions),
        this.introduction,
        this.stage,
      );
      this.#update();
    }

    /** `#simulator/NAME` runs the plan in which the simulator finds the bug of that experiment, and `#simulator?seed=N` that of its query. */
    show(name) {
      if (!this.#bugs.length) this.#listBugs();
      if (!name) return this.#followAddress(query());
      this.#work('Running the plan…', async (signal) => {
        const plan = (await get('/api/experiments', signal)).find((experiment) => experiment.name === name)?.plan;
        if (!plan) throw new Error(`There is no plan for an experiment “${name}”.`);
        this.#adopt(plan);
        await this.#simulate(signal);
      });
    }

    #followAddress(wanted) {
      if (!wanted || wanted === this.#shown?.query) return this.#showAddress();
      this.#work('Running the plan…', async (signal) => {
        this.#adopt(await fromQuery(wanted, signal));
        await this.#simulate(signal);
      });
    }

    #showAddress() {
      if (this.#shown?.query) setAddress('#simulator', this.#shown.query);
      else if (location.hash.startsWith('#simulator?')) setAddress('#simulator', '');
    }

    async #copyLink() {
      try {
        await navigator.clipboard.writeText(location.href);
        this.#report(' The link to this run is copied.');
      } catch {
        toast('The browser does not let this page copy. Copy the address from its bar.');
      }
    }

    async #listBugs() {
      try {
        this.#bugs = await get('/api/sim/bugs');
        fill(
          this.bug,
          this.bug.firstChild,
          this.#bugs.map(({ name }) => h('option', { value: name }, name)),
        );
        this.#update();
      } catch (error) {
        this.status.say(error.message, 'bad');
      }
    }

    /** The bug is a setting of the plan, so that a saved plan keeps it. */
    #withBug(plan) {
      return withSettings(plan, { bug: this.bug.value || undefined });
    }

    #plant() {
      if (this.editor.plan) this.editor.load(this.#withBug(this.editor.text));
      this.#update();
    }

    #edited() {
      this.#update();
      if (this.#job) return;
      if (this.editor.text === this.#shown?.plan) this.#report();
      else this.status.say('The plan has changed. Run it to see the effect.', 'warn');
    }

    /** Brings the controls up to date. */
    #update() {
      const { plan, text: content } = this.editor;
      const current = content === this.#shown?.plan;
      if (plan && !this.#job) this.bug.value = plan.settings.entry.bug ?? '';
      const bug = this.#bugs.find(({ name }) => name === this.bug.value);
      refill(this.hint, bug && [bug.text, '. ', button('expose', `Run seed ${bug.seed}, which exposes it`, () => this.#runSeed(bug.seed), 'small')]);
      enable(this.savePlan, plan);
      enable(this.saveScene, this.#shown);
      enable(this.again, content && !this.#job).classList.toggle('primary', !current);
      enable(this.verdict, this.#shown && !this.#job);
      enable(this.shrink, current && this.#shown.violation && !this.#job).classList.toggle('primary', this.shrink.ariaDisabled === 'false');
      enable(this.share, current && this.#shown.query && !this.#job);
      enable(this.cancel, this.#job);
      this.actions.hidden = !content && !this.#shown && !this.#job;
      set(this.stage, { 'aria-busy': Boolean(this.#job) });
    }

    /** Runs `action(signal)` in place of the running job. */
    async #work(message, action) {
      this.#job?.abort();
      const job = (this.#job = new AbortController());
      this.status.say(message);
      this.#update();
      const error = await action(job.signal).catch((reason) => reason);
      if (this.#job !== job) return;
      this.#job = null;
      if (job.signal.aborted) this.status.say('Cancelled.');
      else if (error) this.status.say(error.message, 'bad');
      this.#update();
    }

    #runSeed(seed) {
      this.seed.value = seed;
      this.#work(`Running seed ${seed}…`, async (signal) => {
        this.editor.load(this.#withBug(await planOf(String(seed), null, signal)));
        await this.#simulate(signal);
      });
    }

    #runPlan() {
      this.#work('Running the plan…', (signal) => this.#simulate(signal));
    }

    #shrink() {
      const before = describe(this.editor.plan);
      this.#work('Shrinking runs the plan many times. This can take a minute…', async (signal) => {
        const { plan } = await post('/api/sim/shrink', { plan: this.editor.text }, signal);
        this.editor.load(plan);
        this.editor.element.open = true;
        await this.#simulate(signal, ` Shrunk from ${before} to ${describe(this.editor.plan)}.`);
      });
    }

    async #simulate(signal, remark) {
      const plan = this.editor.text;
      const events = await scene('/api/sim/run', { plan }, signal);
      this.#play(events, plan, await toQuery(plan, signal));
      this.#report(plan === this.editor.text ? remark : ' The plan has changed since.');
    }

    #open(content, name) {
      if (/"type"\s*:\s*"start"/.test(content.trimStart().split('\n', 1)[0])) {
        const events = parseLines(content);
        this.#play(events);
        // Plans spell `OneStepChange` as `one-step-change`.
        this.bug.value = String(events[0].bug ?? '')
          .replace(/\B[A-Z]/g, '-$&')
          .toLowerCase();
        this.#work('', async () => this.#report(` This is the recording ${name}.`));
      } else {
        this.#adopt(content);
        this.#runPlan();
      }
    }

    #adopt(plan) {
      this.seed.value = parse(plan).settings.entry.seed;
      this.editor.load(plan);
    }

    #play(events, plan, query) {
      this.stage.load(events);
      const verdicts = [...new Map(events.filter((event) => event?.type === 'verdict').map((verdict) => [verdict.rule, verdict])).values()];
      const decided = verdicts.length > 0 && verdicts.every(({ held }) => held != null);
      this.#shown = { events, plan, query, decided, violation: verdicts.find(({ held }) => held === false) };
      this.#showAddress();
      this.stage.hidden = false;
      this.introduction.hidden = true;
    }

    #report(remark) {
      const { violation, decided } = this.#shown;
      if (violation) this.status.say([h('strong', {}, `Violated: ${violation.rule}.`), remark], 'bad');
      else if (decided) this.status.say([h('strong', {}, 'Every guarantee held.'), remark], 'good');
      else this.status.say([h('strong', {}, 'Not every guarantee was decided.'), remark], 'warn');
    }
  },
);
