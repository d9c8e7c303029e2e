// The views that are text: the state in one sentence, faults, verdicts, operations and the journal.

import { duration, fill, h, list, set, text } from './dom.js';
import { describe, isUp, nameOf } from './events.js';
import { byId, byName, byPosition, icon, outline, panel } from './parts.js';
import { between, eachAt, momentAt } from './scene.js';

/** The most lines of the journal, and the most faults, that are listed at one moment. */
const MAX_LINES = 40;

/** The word, the colour and the icon for each value of a verdict's `held`, the worst first. */
const VERDICTS = new Map([
  [false, { word: 'violated', tone: 'bad', symbol: 'failed' }],
  [null, { word: 'undecided', tone: 'warn', symbol: 'unknown' }],
  [true, { word: 'held', tone: 'good', symbol: 'ok' }],
]);
const worstFirst = (verdicts) => [...VERDICTS.keys()].flatMap((held) => verdicts.filter((verdict) => verdict.held === held));
const itself = (item) => item;

/** Moves the focus to the stage if `update` removes the element that has it. */
function keepingFocus(stage, update) {
  const focused = document.activeElement;
  update();
  if (focused && !focused.isConnected) stage.focus({ preventScroll: true });
}

export class Headline {
  element = h('div', { class: 'row headline' }, h('h2'), h('span'), h('span'), h('span', { class: 'badge warn' }));
  #stage;

  constructor(stage) {
    this.#stage = stage;
  }

  update({ scene, moment, members, verdicts, following }) {
    const { live } = this.#stage.player;
    const [title, health, checks, past] = set(this.element, { hidden: !members.length && !live }).children;
    const leaders = members.filter((node) => node.role === 'leader').sort((a, b) => b.term - a.term);
    const claims = leaders.map((node, index) => `${nameOf(node)} ${index ? 'claims' : 'leads'} term ${node.term}`).join(', ');
    const electing = members.some((node) => node.role.endsWith('candidate'));
    const started = members.some((node) => live || isUp(node) || node.term > 0);
    const waiting = live ? 'Waiting for the nodes' : 'The nodes have not started yet';
    text(title, claims || (electing ? 'No leader: election in progress' : started ? 'No leader' : waiting));

    const up = members.filter(isUp).length;
    set(health, { hidden: !started, class: `badge ${up === members.length ? 'good' : leaders.length ? 'warn' : 'bad'}` });
    text(health, `${up} of ${members.length} up`);

    const [worst] = worstFirst(verdicts);
    const { word, tone } = VERDICTS.get(worst?.held ?? null);
    const count = verdicts.filter(({ held }) => held === worst.held).length;
    text(set(checks, { hidden: !worst || !live, class: `badge ${tone}` }), `${count} ${count === 1 ? 'guarantee' : 'guarantees'} ${word}`);
    text(set(past, { hidden: !live || following }), following ? '' : `Looking back at ${scene.clock(moment.t)}`);
  }
}

export class Faults {
  #stage;
  #hint = h('p', { class: 'fault-hint' });
  #chips = h('ul', { class: 'fault-list', 'aria-label': 'Active faults' });
  #controls = h('div');
  element = h('section', { 'aria-label': 'Faults' }, this.#hint, this.#chips, this.#controls);

  constructor(stage) {
    this.#stage = stage;
  }

  update({ scene, moment, faults }) {
    const { lab, player } = this.#stage;
    set(this.element, { class: `stage-faults ${player.live ? 'panel' : ''}`, hidden: !player.live && !scene.faults.size });
    list(this.#controls, lab ? [lab.element] : [], itself, itself);
    const invitation = 'Kill the leader or cut a link, and watch the cluster recover. Each fault ends by itself.';
    const hint = lab ? invitation : player.live ? 'This page only observes. For a cluster that you can break, run “quorate lab”.' : 'No active fault';
    text(set(this.#hint, { hidden: faults.length > 0 }), hint);
    const create = (fault) => {
      const end =
        lab && h('button', { class: 'small', 'data-heal': fault.id, 'aria-label': `End: ${describe(fault)}`, onclick: () => lab.end([fault]) }, 'End');
      return h('li', {}, icon('fault'), h('b'), h('span'), end);
    };
    keepingFocus(this.#stage, () =>
      list(this.#chips, faults.slice(-MAX_LINES), byId, create, (chip, fault) => {
        text(chip.children[1], describe(fault));
        text(chip.children[2], player.live ? `${duration(Math.ceil((fault.until - moment.t) / 1000) * 1000)} left` : '');
      }),
    );
    set(this.#chips, { hidden: !faults.length });
  }
}

export class Verdicts {
  element = h('section', { class: 'stage-verdicts', 'aria-label': 'Guarantees' });
  #stage;

  constructor(stage) {
    this.#stage = stage;
  }

  update({ scene, verdicts }) {
    const create = () => h('article', { class: 'panel stage-verdict' }, icon(), h('h3'), h('p'), h('ul'));
    keepingFocus(this.#stage, () =>
      list(
        this.element,
        worstFirst(verdicts),
        ({ rule }) => rule,
        create,
        (item, verdict) => {
          const { word, symbol } = VERDICTS.get(verdict.held);
          const [mark, title, reason, evidence] = set(item, { 'data-held': verdict.held ?? 'unknown' }).children;
          set(mark.firstChild, { d: outline(symbol) });
          text(title, `${word[0].toUpperCase()}${word.slice(1)}: ${verdict.rule}`);
          text(reason, verdict.text);
          const ops = verdict.ops.map((id) => scene.ops.get(id)).filter(Boolean);
          list(evidence, ops, itself, (op) => {
            const button = h('button', { class: 'small', title: 'Go to this operation', onclick: () => this.#stage.showEvidence(op) });
            return h('li', {}, fill(button, `${op.id === verdict.ops[0] ? 'Broken by' : 'See also'} ${op.client}: ${op.text}`));
          });
        },
      ),
    );
    const appears = this.element.hidden && verdicts.length > 0 && !this.#stage.player.live;
    set(this.element, { hidden: !verdicts.length });
    // The player stays in view, so the reader may have scrolled past the place of the verdict.
    if (appears && document.activeElement?.matches('[data-player]')) this.element.scrollIntoView({ block: 'nearest' });
  }
}

/** The last operation of each client. A live workload is too fast to read, unless it is paused. */
export class Clients {
  #rows = h('tbody');
  #head = h(
    'tr',
    {},
    ['Client', 'Last operation', 'Outcome', 'Took'].map((title) => h('th', { scope: 'col' }, title)),
  );
  element = panel('Clients', null, h('table', {}, h('thead', {}, this.#head), this.#rows));

  update({ scene, moment, following }) {
    const ops = following ? [] : eachAt(scene.clients, moment).sort((a, b) => byName(a.client, b.client));
    set(this.element, { hidden: !ops.length });
    list(
      this.#rows,
      ops,
      byPosition,
      () => h('tr', {}, h('td'), h('td'), h('td', {}, h('span')), h('td')),
      (row, op) => {
        const [client, request, outcome, took] = row.children;
        text(client, op.client);
        text(request, op.text);
        text(set(outcome.firstChild, { class: `badge ${{ ok: 'good', failed: 'bad', unknown: 'warn', open: '' }[op.outcome]}` }), op.outcome);
        text(took, duration((op.outcome === 'open' ? moment.t : op.t) - op.since));
      },
    );
  }
}

/** What has happened, the newest first. The player's steps reach the same moments by keyboard. */
export class Journal {
  #stage;
  #newest;
  #lines = h('ol', { tabindex: 0, 'aria-label': 'What has happened, the newest first' });
  element = panel('Events', null, this.#lines);

  constructor(stage) {
    this.#stage = stage;
  }

  update({ scene, moment }) {
    const lines = between(scene.journal, momentAt(-Infinity), moment, MAX_LINES).reverse();
    if (lines[0] === this.#newest) return;
    this.#newest = lines[0];
    list(
      this.#lines,
      lines,
      byPosition,
      () => h('li', {}, icon(), h('span'), h('span', { class: 'muted' })),
      (item, line) => {
        const [mark, sentence, time] = set(item, { 'data-line': line.kind, onclick: () => this.#stage.player.jump(line) }).children;
        set(mark.firstChild, { d: outline(line.kind) });
        text(sentence, line.text.replaceAll('`', ''));
        text(time, scene.clock(line.t));
      },
    );
  }
}
