// The controls that change the live cluster: faults and load. Each fault has a length and the
// server ends it, so a closed page leaves nothing broken.

import { del, get, post } from './api.js';
import { duration, h, number, set, toast } from './dom.js';
import { select } from './parts.js';
import { momentAt } from './scene.js';

const rateLabel = (rate) => (rate ? `${number(rate)} ops/s` : 'none');
const field = (label, control) => h('label', {}, h('span', { class: 'muted' }, label), control);

export class Lab {
  #stage;
  #length = select({ name: 'for_ms' }, [2000, 5000, 10_000, 30_000, 60_000, 600_000], 10_000, duration);
  #rate = select({ name: 'rate', onchange: () => this.#setLoad() }, [0, 10, 100, 1000, 10_000], 0, rateLabel);
  #sizes = {
    delay: select({ name: 'delay' }, [10, 50, 200, 500, 2000], 200, duration),
    slow_disk: select({ name: 'slow_disk' }, [10, 50, 200, 500, 2000], 200, duration),
    clock: select({ name: 'clock' }, [-60_000, -5000, -500, 500, 5000, 60_000], 5000, (ms) => (ms > 0 ? '+' : '') + duration(ms)),
  };

  constructor(stage) {
    this.#stage = stage;
    const { delay, slow_disk, clock } = this.#sizes;
    const fields = h('div', { class: 'panel stack' }, field('Link delay', delay), field('Disk delay', slow_disk), field('Clock offset', clock));
    const sizes = h('details', {}, h('summary', { class: 'button' }, 'Strength…'), fields);
    sizes.addEventListener('keydown', ({ key }) => key === 'Escape' && set(sizes, { open: false }).firstChild.focus());
    sizes.addEventListener('focusout', ({ relatedTarget }) => relatedTarget && !sizes.contains(relatedTarget) && set(sizes, { open: false }));
    const heal = h('button', { 'data-heal': 'all', onclick: () => this.#watch(del('/api/faults')) }, 'End all faults');
    this.element = h('div', { class: 'row lab' }, field('Load', this.#rate), field('Fault length', this.#length), sizes, heal);
  }

  /** Begins a fault. `target` is `{node}` or `{from, to}`. */
  inject(kind, target) {
    const ms = this.#sizes[kind] && Number(this.#sizes[kind].value);
    this.#watch(post('/api/faults', { kind, ...target, ms, for_ms: Number(this.#length.value) }));
  }

  /** Ends those of the faults that are still active. The reader may have been looking back. */
  end(faults) {
    const { scene } = this.#stage;
    const active = scene.at(momentAt(scene.end)).faults.filter(({ id }) => faults.some((fault) => fault.id === id));
    this.#watch(Promise.all(active.map(({ id }) => del(`/api/faults/${id}`).catch((error) => error.status === 404 || toast(error)))));
  }

  /** Returns to the present, where the effect of a request will be. */
  #watch(request) {
    this.#stage.toEnd();
    request.catch(toast);
  }

  /** Shows the rate that the server has. */
  async readLoad() {
    try {
      const { rate } = await get('/api/load');
      const above = [...this.#rate.options].find((option) => Number(option.value) >= rate);
      if (Number(above?.value) !== rate) this.#rate.add(h('option', { value: rate }, rateLabel(rate)), above);
      this.#rate.value = rate;
    } catch (error) {
      toast(error);
    }
  }

  #setLoad() {
    post('/api/load', { rate: Number(this.#rate.value) }).catch((error) => {
      toast(error);
      this.readLoad();
    });
  }
}
