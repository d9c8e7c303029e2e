// Changes of the cluster. Each needs a confirmation, and ends as done, refused or unknown.
//
// A change is sent only by a click on its confirmation: no address and no refresh leads here.

import { get, post, rpc } from './api.js';
import { fill, h, set } from './dom.js';
import { askForToken } from './token.js';
import { encode } from './values.js';
import { badge, button, enable, refill, statusLine } from './widgets.js';

/** After this long without an answer, the outcome of a change is unknown; in milliseconds. */
const CHANGE_TIMEOUT_MS = 60_000;

let permit = {};

/** A UUID of version 4. A page that comes from another machine without TLS has no `crypto.randomUUID`. */
function randomUuid() {
  const digit = () => (crypto.getRandomValues(new Uint8Array(1))[0] % 16).toString(16);
  return 'xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx'.replaceAll('x', digit);
}

/** Asks what the viewer may do, and explains it in `line`. Buttons of changes show only if it may. */
export async function readPermit(line) {
  permit = await get('/api/changes').catch((error) => ({ refusal: error.message, needs_token: error.needsToken, failed: !error.needsToken }));
  const { refusal, user, needs_token } = permit;
  set(document.body, { 'data-changes': !refusal, 'data-enforced': permit.enforced });
  const signIn = needs_token && button('sign-in', 'Sign in', () => askForToken(refusal, true), 'small');
  const reason = refusal?.split('`').map((part, at) => (at % 2 ? h('code', {}, part) : part));
  if (refusal) refill(line, badge('Read-only'), ' ', reason, ' ', signIn);
  else if (user) refill(line, 'Signed in as ', h('b', {}, user), '. Changes are made with your grants.');
  else refill(line, badge('No login', 'warn'), ' Everyone who reaches this page can make changes, and no audit log records them.');
}

/** Whether the last `readPermit` has learned nothing. */
export const permitFailed = () => permit.failed;

/** A button that begins a change. `subject` distinguishes it, for screen readers and for `refill`. */
export function changeButton(name, label, subject, action, style = 'small') {
  return set(button(name, [label, h('span', { class: 'sr-only' }, ` ${subject}`)], action, style), {
    'data-change': '',
    'data-once': '',
    'aria-haspopup': 'dialog',
  });
}

/** A modal dialog. `show(title, content, buttons)` replaces what it has, and moves the focus to its title. */
export function modal(style) {
  const opener = document.activeElement;
  const around = opener.closest('.listing')?.querySelector('h3');
  const element = h('dialog', { class: style, 'aria-labelledby': 'dialog-title' });
  element.onclose = () => {
    element.remove();
    if (!opener.isConnected) around?.focus();
  };
  document.body.append(element);
  element.showModal();
  const status = statusLine();
  const show = (title, content, buttons) => {
    const heading = h('h2', { id: 'dialog-title', tabindex: -1 }, title);
    status.say();
    fill(element, h('div', { class: 'stack' }, heading, content, h('footer', { class: 'stack' }, status, h('div', { class: 'row' }, buttons))));
    heading.focus();
  };
  return { element, status, show, close: () => element.close() };
}

/**
 * Asks for the confirmation of a change in `dialog`, and makes it. `change` has:
 * `title`, `content` and `verb` for the question; `kind` and `name` of the grant; `method` and `request()`;
 * `done(response)`, which describes the result; and optionally `back(error)`, which returns to a draft,
 * `dismiss` for another label than Cancel, `access` if the grant is not `write`, and `idempotent` if the request has no id because it needs none.
 * `audited: false` marks what the audit log omits. A transaction of keys has `refused()` in place of `done` if its comparison fails.
 */
export function confirmChange(change, dialog = modal()) {
  const { status } = dialog;
  // Set while an attempt may have taken effect. Its id makes a repetition harmless.
  let pending;
  let failure;
  const busy = (on) => {
    for (const one of [submit, back, cancel]) if (one) enable(one, !on);
    for (const field of dialog.element.querySelectorAll('input')) field.disabled = on || Boolean(pending);
    dialog.element.oncancel = on ? (event) => event.preventDefault() : null;
  };
  const send = async () => {
    const request = pending ?? { ...change.request(), requestId: change.idempotent ? undefined : randomUuid() };
    busy(true);
    status.say('Sending…');
    let result;
    try {
      const response = await post(`/api/changes/quorate.${change.method}`, request, AbortSignal.timeout(CHANGE_TIMEOUT_MS));
      const isRefused = change.refused && !response.succeeded;
      result = isRefused ? [await change.refused(), 'warn'] : [change.done(response), 'good'];
      submit.hidden = true;
      if (back) back.hidden = true;
      fill(cancel, 'Close').focus();
    } catch (error) {
      failure = error;
      if (pending || !error.certain) {
        pending = request;
        fill(submit, 'Try again');
        fill(cancel, 'Close');
        result = [
          [h('b', {}, 'The outcome is unknown.'), ` The change may or may not have been made. Trying again here cannot make it twice. (${error.message})`],
          'warn',
        ];
      } else {
        result = [[h('b', {}, 'Nothing was changed: '), error.message], 'bad'];
      }
    }
    busy(false);
    status.say(...result);
    // The browser lets a second Escape close a dialog in any case. The result must still be seen.
    if (!dialog.element.isConnected) document.body.appendChild(dialog.element).showModal();
    dispatchEvent(new Event('data-changed'));
  };
  const submit = set(button('confirm', change.verb, send, 'primary'), { 'data-once': '' });
  const back = change.back && button('back', 'Back', () => change.back(failure));
  const cancel = button('cancel', change.dismiss ?? 'Cancel', dialog.close);
  const record = permit.user ? ['The audit log will record this under ', h('b', {}, permit.user), '.'] : 'This cluster has no audit log.';
  const note = h('span', { class: 'muted grow' }, change.audited === false ? 'The audit log does not record this kind of change.' : record);
  dialog.show(change.title, change.content, [note, cancel, back, submit]);
  if (!permit.enforced) return;
  const { access = 'write' } = change;
  const wanted = { kind: `KIND_${change.kind.toUpperCase()}`, access: `ACCESS_${access.toUpperCase()}`, name: btoa(encode(change.name)) };
  const warn = ({ allowed }) => allowed || fill(note, badge('No grant', 'warn'), ` ${permit.user} lacks ${access} on the ${change.kind} ${change.name}.`);
  // This is only advice; the nodes authorize the change itself.
  rpc('quorate.auth.v1.AuthService/Can', { wanted, stale: true }).then(warn, () => {});
}
