// The viewer's token. It lasts as long as the browser's tab, and is sent only in a header.

import { h, text } from './dom.js';

const KEY = 'token';

/** The token, if the viewer has entered one. */
export function token() {
  try {
    return sessionStorage.getItem(KEY);
  } catch {
    return null;
  }
}

/** The reload removes all that was read with the former token. */
function replace(value) {
  try {
    if (value) sessionStorage.setItem(KEY, value);
    else sessionStorage.removeItem(KEY);
    location.reload();
  } catch {
    text(problem, 'Allow this page to store data in the browser, and try again.').hidden = false;
  }
}

const problem = h('p', { class: 'notice bad', hidden: true });
const pattern = '\\s*(qt_[\\w\\-]+|[\\w\\-]+\\.[\\w\\-]+\\.[\\w\\-]+)\\s*';
const input = h('input', { type: 'password', required: true, pattern, title: 'A token that begins with qt_, or a JWT', autocomplete: 'off' });
const signOut = h('button', { type: 'button', hidden: !token(), onclick: () => replace() }, 'Sign out');
const dialog = h(
  'dialog',
  { id: 'sign-in', 'aria-label': 'Sign in' },
  h(
    'form',
    {
      method: 'dialog',
      class: 'stack',
      onsubmit: (event) => {
        event.preventDefault();
        replace(input.value.trim());
      },
    },
    h('h2', {}, 'Sign in'),
    problem,
    h(
      'p',
      {},
      'This cluster has permissions, and the page shows what your token allows. ',
      h('code', {}, 'quorate token create'),
      ' makes a token; ',
      h('code', {}, 'quorate up --auth'),
      ' writes one to admin.token in its data directory.',
    ),
    h('label', { class: 'stack' }, 'Token', input),
    h('div', { class: 'row' }, h('button', { class: 'primary' }, 'Sign in'), signOut, h('button', { type: 'button', onclick: () => dialog.close() }, 'Close')),
  ),
);

function open() {
  document.body.append(dialog);
  dialog.showModal();
}

const button = document.getElementById('show-token');
button.hidden = !token();
button.onclick = open;

let asked = false;

/** Asks for a token after the cluster has refused a call. It opens the dialog only once, unless `again`. */
export function askForToken(reason, again) {
  button.hidden = false;
  if (token()) text(problem, reason).hidden = false;
  if ((again || !asked) && !dialog.open) open();
  asked = true;
}
