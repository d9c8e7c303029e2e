// Calls to the page's server (docs/laboratory/api.md). Paths begin with `/api/`. A failed call throws an
// Error with a sentence for the reader and the HTTP `status`. `signal` is an optional AbortSignal.

import { askForToken, token } from './token.js';

async function send(method, path, body, signal) {
  const headers = method === 'GET' ? {} : { 'content-type': 'application/json' };
  if (token()) headers['quorate-token'] = token();
  // A relative address would inherit a login from the page's address, which `fetch` refuses.
  const response = await fetch(location.origin + path, { method, headers, signal, body: JSON.stringify(body) }).catch((error) => {
    throw signal?.aborted ? error : new Error('The server of this page does not answer.');
  });
  if (response.ok) return response;
  const answer = await response.json().catch(() => null);
  if (answer?.needs_token) askForToken(answer.error);
  throw Object.assign(new Error(answer?.error ?? `The server answered with status ${response.status}.`), { status: response.status });
}

const request = async (...call) => (await send(...call)).text();

const json = (content) => (content ? JSON.parse(content) : {});

/** Reads JSON. */
export const get = (path, signal) => request('GET', path, undefined, signal).then(json);

/** Sends and reads JSON. */
export const post = (path, body = {}, signal) => request('POST', path, body, signal).then(json);

/** Deletes a resource. */
export const del = (path) => request('DELETE', path).then(json);

/** Calls a gRPC method that reads, given as `package.Service/Method`, with proto3 JSON. */
export const rpc = (method, body, signal) => post(`/api/rpc/${method}`, body, signal);

/** Sends JSON and reads the events of a scene. */
export const scene = (path, body, signal) => request('POST', path, body, signal).then(parseLines);

/** Parses one JSON value per line. */
export function parseLines(content) {
  return content.split('\n').flatMap((line, index) => {
    try {
      return line.trim() ? [JSON.parse(line)] : [];
    } catch {
      throw new Error(`line ${index + 1} is not JSON`);
    }
  });
}

/** The longest wait before the next attempt to connect, in milliseconds. */
const RETRY_MS = 4000;

/** The wait after a denial. Each attempt is a line in the nodes' logs. */
const DENIED_MS = 30_000;

/** The server sends several batches a second. After this long without one, the connection is dead. */
const SILENCE_MS = 20_000;

/**
 * Follows the live cluster: calls `receive(events)` for each batch, and `lost(denial)` whenever the
 * connection fails; `denial` is an Error if the viewer lacks the right. Each new connection begins
 * with a snapshot. Returns a function that stops.
 */
export function follow(receive, lost) {
  let connection, timer, stopped;
  let failures = 0;
  const after = (ms, action) => {
    clearTimeout(timer);
    timer = setTimeout(action, ms);
  };
  const abort = () => connection.abort();
  // EventSource cannot send the token in a header.
  const read = async () => {
    const response = await send('GET', '/api/events', undefined, connection.signal);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = '', part; !(part = await reader.read()).done && !stopped; ) {
      const messages = (rest + part.value).split('\n\n');
      rest = messages.pop();
      failures = 0;
      after(SILENCE_MS, abort);
      for (const message of messages) {
        try {
          receive(JSON.parse(message.slice('data: '.length)));
        } catch (error) {
          reportError(error);
        }
      }
    }
  };
  const connect = async () => {
    connection = new AbortController();
    after(SILENCE_MS, abort);
    const denial = await read().catch((error) => (error.status === 403 ? error : undefined));
    if (stopped) return;
    after(denial ? DENIED_MS : Math.min(RETRY_MS, 250 * 2 ** failures++), connect);
    lost(denial);
  };
  connect();
  return () => {
    stopped = true;
    clearTimeout(timer);
    abort();
  };
}
