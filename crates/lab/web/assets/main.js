// The frame of the page: tabs, theme, and the connection to the server. The tab `#NAME` is the
// element `<q-NAME>` of the module `NAME.js`, which is loaded on the first visit.

import { follow, get, recording } from './api.js';
import './cluster.js';
import { h, set, text, toast } from './dom.js';
import './overview.js';
import { PROGRAM } from './serverless.js';
import { nothing } from './widgets.js';

const find = (selector) => document.querySelector(selector);
const links = [...document.querySelectorAll('#top nav a')];
const cluster = find('main').appendChild(h('q-cluster', { hidden: true }));
const overview = find('main').appendChild(h('q-overview', { hidden: true }));

/** The first tab: Raft's view in a laboratory, and otherwise the problems. */
let start = '#overview';

function route() {
  const current = links.find((link) => !link.hidden && link.hash === location.hash.split(/[/?]/)[0]);
  if (!current) return location.replace(start);
  const name = PROGRAM && !('lab' in current.dataset) ? 'no-cluster' : current.hash.slice(1);
  for (const link of links) set(link, { 'aria-current': link === current ? 'page' : null });
  if (!find(`q-${name}`)) {
    find('main').append(h(`q-${name}`));
    import(`./${name}.js`).catch(() => toast('This section could not be loaded. Reload the page.'));
  }
  for (const pane of find('main').children) set(pane, { hidden: pane.localName !== `q-${name}` });
  document.title = `${current.textContent} · Quorate`;
}

/** `quorate lab play` has a recording, and no cluster. */
async function configurePlayer() {
  for (const element of [...links, find('#connection')]) element.hidden = true;
  const stage = h('q-stage');
  find('main').replaceChildren(stage);
  stage.load(await recording());
  removeEventListener('hashchange', route);
  document.removeEventListener('visibilitychange', connect);
  document.title = 'Recording · Quorate';
}

/** Asks what the server allows, and returns whether it has a cluster. Another one may have taken the port since the last connection. */
async function configure() {
  try {
    const info = await get('/api/info');
    text(find('#version'), `Quorate ${info.version}`);
    if (info.recording) {
      await configurePlayer().catch(toast);
      return false;
    }
    for (const link of links) link.hidden = 'lab' in link.dataset && !info.simulator;
    cluster.allowFaults(info.faults);
    start = info.faults ? '#cluster' : '#overview';
  } catch (error) {
    toast(error);
  }
  route();
  return true;
}

/** A static site has the experiments and the simulator, but no cluster. */
function configureServerless() {
  const why = 'This tab shows a cluster of real processes with real sockets, which a browser cannot start. Install Quorate, and run:';
  find('main').append(h('q-no-cluster', {}, h('div', { class: 'panel' }, nothing(why, 'quorate lab'))));
  for (const link of links) link.hidden = false;
  text(find('#connection'), 'Runs in your browser');
  start = '#experiments';
  route();
}

function showConnection(live, denial) {
  const isLimited = denial && !denial.needsToken;
  set(find('#connection'), { 'data-state': live ? 'live' : 'lost', class: `badge ${live ? 'good' : isLimited ? '' : 'bad'}` });
  text(find('#connection'), live ? 'Connected' : isLimited ? 'Limited access' : denial ? 'No access' : 'Reconnecting');
  if (!live) overview.showLoss(denial);
  cluster.showConnection(live, denial);
}

let disconnect;

/** A hidden page has no connection, so it costs neither the browser nor the nodes anything. */
function connect() {
  disconnect?.();
  if (document.hidden) return;
  const receive = (events) => {
    if (find('#connection').dataset.state === 'lost') configure();
    showConnection(true);
    cluster.receive(events);
    overview.receive(events);
  };
  disconnect = follow(receive, (denial) => showConnection(false, denial));
}

/** Sets `auto`, `light` or `dark`; without an argument, the theme of the last visit. */
function setTheme(theme) {
  try {
    if (theme) localStorage.setItem('theme', theme);
    else theme = localStorage.getItem('theme');
  } catch {
    // The browser forbids storage, so the choice lasts for this visit.
  }
  theme ??= 'auto';
  document.documentElement.dataset.theme = theme;
  text(find('#theme'), `Theme: ${theme}`).onclick = () => setTheme({ auto: 'dark', dark: 'light' }[theme] ?? 'auto');
}

find('#show-help').onclick = () => find('#help').showModal();
addEventListener('hashchange', route);
setTheme();
if (PROGRAM) {
  configureServerless();
} else {
  document.addEventListener('visibilitychange', connect);
  configure().then((hasCluster) => hasCluster && connect());
}
