// Calls to the page's server (docs/reference/page-api.md). Paths begin with `/api/`. A failed call throws an
// Error with a sentence for the reader and the HTTP `status`; `certain` is whether the server has reported
// that the call had no effect. `signal` is an optional AbortSignal. On a static site, `serverless.js` answers instead.

import { PROGRAM, answer as answerHere } from './serverless.js';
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
  // An answer of another form comes from a proxy, which may have forwarded the call.
  const facts = {
    status: response.status,
    reason: answer?.reason,
    needsToken: answer?.needs_token,
    certain: typeof answer?.error === 'string' && !answer.outcome_unknown,
  };
  throw Object.assign(new Error(answer?.error ?? `The server answered with status ${response.status}.`), facts);
}

const request = async (method, path, body, signal) => (PROGRAM ? answerHere(path, body, signal) : (await send(method, path, body, signal)).text());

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

/** Reads the events of the recording that `quorate lab play` serves. */
export const recording = () => request('GET', '/api/recording').then(parseLines);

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

/** The server sends a message at least every five seconds. After this long without one, the connection is dead. */
const SILENCE_MS = 20_000;

/** The JSON of each server-sent event. EventSource cannot send the token in a header. */
async function* messages(method, path, body, signal) {
  const silence = new AbortController();
  const watch = () => setTimeout(() => silence.abort(new Error('The server of this page does not answer.')), SILENCE_MS);
  const either = AbortSignal.any([signal, silence.signal]);
  let timer = watch();
  try {
    const reader = (await send(method, path, body, either)).body.pipeThrough(new TextDecoderStream()).getReader();
    const broken = () => ({ done: true });
    for (let rest = '', part; !(part = await reader.read().catch(broken)).done;) {
      const complete = (rest + part.value).split('\n\n');
      rest = complete.pop();
      clearTimeout(timer);
      timer = watch();
      for (const message of complete) {
        either.throwIfAborted();
        yield JSON.parse(message.slice('data: '.length));
      }
    }
  } finally {
    clearTimeout(timer);
  }
}

/** Sends JSON, and yields the parts of the answer. It throws unless they are complete. */
export async function* stream(path, body, signal) {
  for await (const part of messages('POST', path, body, signal)) {
    if (part.error) throw new Error(part.error);
    if (part.end) return;
    yield part;
  }
  throw new Error('The connection to the server of this page was lost.');
}

/**
 * Follows the live cluster: calls `receive(events)` for each batch, and `lost(denial)` whenever the
 * connection fails; `denial` is an Error if the viewer lacks the right. Each new connection begins
 * with a snapshot. Returns a function that stops.
 */
export function follow(receive, lost) {
  let connection, timer, stopped;
  let failures = 0;
  const read = async () => {
    for await (const events of messages('GET', '/api/events', undefined, connection.signal)) {
      failures = 0;
      try {
        receive(events);
      } catch (error) {
        reportError(error);
      }
    }
  };
  const connect = async () => {
    connection = new AbortController();
    const denial = await read().catch((error) => (error.status === 403 ? error : undefined));
    if (stopped) return;
    timer = setTimeout(connect, denial ? DENIED_MS : Math.min(RETRY_MS, 250 * 2 ** failures++));
    lost(denial);
  };
  connect();
  return () => {
    stopped = true;
    clearTimeout(timer);
    connection.abort();
  };
}
