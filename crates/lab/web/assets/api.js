// Calls to the page's server (docs/laboratory/api.md). Paths begin with `/api/`. A failed call throws an
// Error with a sentence for the reader and the HTTP `status`. `signal` is an optional AbortSignal.

async function request(method, path, body, signal) {
  const headers = method === 'GET' ? {} : { 'content-type': 'application/json' };
  // A relative address would inherit a login from the page's address, which `fetch` refuses.
  const response = await fetch(location.origin + path, { method, headers, signal, body: JSON.stringify(body) }).catch((error) => {
    throw signal?.aborted ? error : new Error('The server of this page does not answer.');
  });
  if (response.ok) return response.text();
  const answer = await response.json().catch(() => null);
  throw Object.assign(new Error(answer?.error ?? `The server answered with status ${response.status}.`), { status: response.status });
}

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

/** The server sends several batches a second. After this long without one, the connection is dead. */
const SILENCE_MS = 20_000;

/**
 * Follows the live cluster: calls `receive(events)` for each batch, and `lost()` whenever the
 * connection fails. Each new connection begins with a snapshot. Returns a function that stops.
 */
export function follow(receive, lost) {
  let source, timer;
  let failures = 0;
  const after = (ms, action) => {
    clearTimeout(timer);
    timer = setTimeout(action, ms);
  };
  // EventSource gives up after an error status, so the retries are ours.
  const retry = () => {
    source.close();
    after(Math.min(RETRY_MS, 250 * 2 ** failures++), connect);
    lost();
  };
  const connect = () => {
    source = new EventSource(`${location.origin}/api/events`);
    source.onerror = retry;
    source.onmessage = (message) => {
      failures = 0;
      after(SILENCE_MS, retry);
      receive(JSON.parse(message.data));
    };
    after(SILENCE_MS, retry);
  };
  connect();
  return () => {
    clearTimeout(timer);
    source.close();
  };
}
