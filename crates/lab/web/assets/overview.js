// <q-overview>: the problems, the load, the storage and the members. `#overview/CODE/OBJECT` also opens
// a problem's entry of the runbook. It reads only while it is visible.

import { rpc } from './api.js';
import { permitFailed, readPermit } from './change.js';
import { announce, duration, fill, h, number, set, svg, text } from './dom.js';
import { readEvent } from './events.js';
import { aside, numeric } from './listing.js';
import { icon } from './parts.js';
import { TONES, nodeBadges, problemList, readProblems, roleBadge, verdict } from './problems.js';
import { decode, fromAddress, size, time } from './values.js';
import { Pane, nothing, refill, table } from './widgets.js';

/** The pause between two reads, and how long one may take, in milliseconds. */
const REFRESH_MS = 2000;
const READ_LIMIT_MS = 10_000;

/** An older answer, or an older sample of the load, is not shown as current; in milliseconds. */
const ANSWER_MS_MAX = 15_000;
const SAMPLE_MS_MAX = 4000;

/** The shortest and the longest period of the charts of the load, in milliseconds. */
const CHART_MS_MIN = 15_000;
const CHART_MS = 120_000;

const ICONS = { good: 'ok', bad: 'violation', warn: 'violation', info: 'violation' };

const perSecond = (rate) => `${number(rate)}/s`;

/** The figures of the load: a label, the chart and the line of their samples, and a format. */
const FIGURES = [
  ['Requests', 'Throughput', 'answered', perSecond],
  ['Commits', 'Throughput', 'committed', perSecond],
  ['Latency, p99', 'Latency', 'p99', duration],
  ['Failures', 'Throughput', 'failed', perSecond],
];

const box = (title, remark, content) => h('section', { class: 'panel', 'aria-label': title }, h('header', {}, h('h3', {}, title), remark), content);

function sparkline(points, end, period) {
  const top = Math.max(1e-9, ...points.map(({ value }) => value));
  const d = points.map(({ t, value }, at) => {
    const pen = at > 0 && t - points[at - 1].t < SAMPLE_MS_MAX ? 'L' : 'M';
    return `${pen}${(100 - ((end - t) / period) * 100).toFixed(1)} ${(29 - (value / top) * 27).toFixed(1)}`;
  });
  const attributes = { viewBox: '0 0 100 30', preserveAspectRatio: 'none', 'aria-hidden': true };
  return svg('svg', attributes, svg('line', { x2: 100, y1: 29, y2: 29 }), svg('path', { d: d.join('') }));
}

/** The bar is full when the node rejects writes, whatever has filled its disk. */
function storageRow(node, problems) {
  const [state, free, reserve] = [node.stateBytes, node.diskFreeBytes, node.diskMinFreeBytes].map((bytes) => Number(bytes ?? 0));
  const isKnown = node.reachable && free > 0;
  const share = isKnown ? (state + 1) / (state + 1 + Math.max(0, free - reserve)) : 0;
  const problem = problems.find(({ code, object }) => code.startsWith('disk_') && object === node.nodeId);
  const figures = isKnown ? [state > 0 && [h('b', {}, size(state)), ' of state · '], h('b', {}, size(free)), ' free'] : 'unknown';
  return h(
    'div',
    { class: 'storage', 'data-tone': TONES[problem?.severity] },
    h('strong', {}, `n${node.nodeId}`),
    h('span', { class: 'muted' }, figures),
    svg('svg', { 'aria-hidden': true }, isKnown && svg('rect', { width: `${Math.max(1, share * 100).toFixed(1)}%`, height: '100%' })),
  );
}

function memberRow(answer, node) {
  const committed = Math.max(...answer.status.nodes.map(({ commitIndex = 0 }) => Number(commitIndex)));
  const behind = node.reachable && number(Math.max(0, committed - Number(node.appliedIndex ?? 0)));
  const name = [h('strong', {}, `n${node.nodeId}`), aside(node.clientAddress)];
  return { id: node.nodeId, cells: [name, [roleBadge(node), aside(node.draining && 'draining')], nodeBadges(answer, node), behind, node.version] };
}

customElements.define(
  'q-overview',
  class extends Pane {
    #answer;
    #answerTime = 0;
    #error;
    #opened;
    #reading;
    #timer;
    #isShown = false;
    #headline;
    #samples = [];
    /** The time of the server's events, minus that of this page. */
    #offset = 0;
    #denial;

    build() {
      this.permit = h('p', { class: 'permit muted' });
      this.banner = h('div', { class: 'verdict-banner' }, h('span'), h('div', { class: 'grow' }), h('small'));
      this.problems = problemList();
      this.load = h('div');
      this.period = h('small', { class: 'muted' });
      this.storage = h('div', { class: 'stack' });
      this.members = table('Members');
      this.noMembers = h('div');
      fill(
        this,
        h('div', { class: 'overview-main stack' }, this.banner, this.problems, this.permit),
        h('div', { class: 'overview-side' }, box('Load', this.period, this.load), box('Storage', null, this.storage)),
        set(box('Members', h('a', { href: '#data/members' }, 'Details'), [this.members, this.noMembers]), { 'data-part': 'members' }),
      );
      addEventListener('data-changed', () => this.#read());
      document.addEventListener('visibilitychange', () => this.#read());
    }

    show(code, ...object) {
      this.#opened = code ? { code, object: decode(fromAddress(object.join('/'))) ?? '' } : null;
      if (this.#isShown) return this.#draw();
      this.#isShown = true;
      readPermit(this.permit);
      this.#read();
    }

    hide() {
      this.#isShown = false;
      this.#read();
    }

    /** Takes a batch of live events. */
    receive(events) {
      for (const raw of events) {
        if (raw.type === 'start') this.#samples = [];
        if (raw.type === 'sample') this.#samples.push(readEvent(raw));
      }
      if (events.length) this.#offset = events.at(-1).t - performance.now();
      this.#samples = this.#samples.filter(({ t }) => t > performance.now() + this.#offset - CHART_MS);
      this.#denial = null;
      if (this.#isShown && events.some(({ type }) => type === 'sample')) this.#drawLoad();
    }

    /** `denial` is the Error that keeps the viewer from the live events, if any. */
    showLoss(denial) {
      this.#denial = denial;
      this.#drawLoad();
    }

    /** Ends the read in flight, and begins the next one if the pane is visible. */
    async #read() {
      clearTimeout(this.#timer);
      this.#reading?.abort();
      if (!this.#isShown || document.hidden) return;
      const { signal } = (this.#reading = new AbortController());
      if (!this.#error && performance.now() - this.#answerTime > ANSWER_MS_MAX) this.#answer = null;
      this.#draw();
      const limited = AbortSignal.any([signal, AbortSignal.timeout(READ_LIMIT_MS)]);
      try {
        this.#answer = await readProblems((method, request) => rpc(`quorate.${method}`, request, limited));
        [this.#answerTime, this.#error] = [performance.now(), null];
        if (permitFailed()) readPermit(this.permit);
      } catch (error) {
        if (signal.aborted) return;
        this.#error = limited.aborted ? new Error(`Nothing answered within ${duration(READ_LIMIT_MS)}`) : error;
      }
      this.#draw();
      // Each denial is a line in the nodes' logs, and a new token reloads the page.
      if (!signal.aborted) this.#timer = setTimeout(() => this.#read(), this.#error?.status === 403 ? 15 * REFRESH_MS : REFRESH_MS);
    }

    #draw() {
      const answer = this.#answer;
      const [tone, headline, remarks] = verdict(answer, this.#error);
      const [symbol, about, source] = set(this.banner, { 'data-tone': tone }).children;
      set(this, { 'data-stale': Boolean(this.#error) });
      refill(symbol, icon(this.#error ? 'unknown' : (ICONS[tone] ?? 'unknown')));
      const scope = answer && document.body.dataset.enforced === 'true' && h('small', {}, 'The list covers the cluster and the objects that you may read.');
      refill(about, h('h2', {}, headline), ...[...remarks, scope].filter(Boolean).map((remark) => h('p', {}, remark)));
      refill(source, answer && [`n${answer.status.nodeId} answered at `, time(answer.now.toISOString())]);
      if (this.#headline !== headline) announce((this.#headline = headline));
      this.problems.draw(answer, this.#opened);
      const nodes = answer?.status.nodes ?? [];
      refill(this.storage, nodes.length ? nodes.map((node) => storageRow(node, answer.problems)) : nothing('Not known.'));
      refill(this.noMembers, !nodes.length && nothing('Not known.'));
      this.members.draw(
        ['Node', 'Role', 'Problems', numeric('Entries behind'), 'Version'],
        nodes.map((node) => memberRow(answer, node)),
      );
      this.#drawLoad();
    }

    #drawLoad() {
      if (this.#denial) return refill(this.load, nothing('The load needs the grant “read cluster status”.'));
      const end = performance.now() + this.#offset;
      const period = Math.max(CHART_MS_MIN, end - (this.#samples[0]?.t ?? end));
      text(this.period, `Last ${Math.min(CHART_MS / 1000, Math.round(period / 1000))} s`);
      const figures = FIGURES.map(([label, name, line, format]) => {
        const points = this.#samples.filter(({ chart }) => chart === name).map(({ t, values }) => ({ t, value: values[line] ?? 0 }));
        const newest = points.at(-1);
        const isCurrent = newest && end - newest.t < SAMPLE_MS_MAX;
        const tone = isCurrent && line === 'failed' && newest.value > 0 ? 'bad' : null;
        return h('div', { 'data-tone': tone }, h('dt', {}, label), h('dd', {}, isCurrent ? format(newest.value) : '–', sparkline(points, end, period)));
      });
      refill(this.load, h('dl', { class: 'load' }, figures));
    }
  },
);
