// `<q-cluster>`: the live cluster, or a recording from a file in its place.

import { parseLines } from './api.js';
import { download, fileButton, fill, h, set, text } from './dom.js';
import { Lab } from './lab.js';
import './stage.js';

const MAX_FILE_MIB = 64;

const LOST = 'The server of this page does not answer. This is the last known state.';

class Cluster extends HTMLElement {
  #live = h('q-stage');
  #lab = new Lab(this.#live);
  #lost = h('p', { class: 'notice bad', hidden: true });
  #file = h('div', { class: 'stack', hidden: true });
  #open = fileButton('Open…', MAX_FILE_MIB, (content, name) => this.#showFile(content, name));

  connectedCallback() {
    const save = h('button', { 'data-save': '', title: 'Save the last minutes as a file', onclick: () => this.#save() }, 'Save');
    fill(this.#live.actions, save, set(this.#open, { title: 'Play a recording from a file' }));
    fill(this, this.#lost, this.#file, this.#live);
  }

  /** Takes a batch of live events. */
  receive(events) {
    this.#live.append(events);
  }

  /** Shows or removes the controls for faults and load. */
  allowFaults(allowed) {
    this.#live.setLab(allowed ? this.#lab : null);
    if (allowed) this.#lab.readLoad();
  }

  /** Marks the picture as current or outdated. `denial` is the Error that keeps the viewer out, if any. */
  showConnection(live, denial) {
    set(text(this.#lost, denial ? `You may not see the cluster: ${denial.message}` : LOST), { hidden: live });
    set(this.#live, { 'data-stale': !live });
  }

  #save() {
    const stamp = new Date().toISOString().slice(0, 19).replaceAll(':', '');
    download(`quorate-${stamp}.jsonl`, this.#live.scene.toLines());
  }

  #showFile(content, name) {
    const stage = h('q-stage');
    stage.load(parseLines(content));
    const close = h('button', { onclick: () => this.#closeFile() }, 'Back to the live cluster');
    fill(this.#file, h('div', { class: 'notice row' }, h('span', { class: 'grow' }, h('b', {}, name), ` · ${stage.scene.start.title}`), close), stage);
    this.#file.hidden = false;
    this.#live.hidden = true;
    close.focus();
  }

  #closeFile() {
    fill(this.#file).hidden = true;
    this.#live.hidden = false;
    this.#open.firstChild.focus();
  }
}

customElements.define('q-cluster', Cluster);
