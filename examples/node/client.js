// Calls a Quorate cluster: failover, keepalives, deadlines, request ids, retries and unknown outcomes.
// docs/guides/other-languages.md explains each rule.
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import grpc from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';
import { v7 as uuidv7 } from 'uuid';

// These attempts had no effect, and a later one may succeed.
const TRANSIENT = ['NOT_LEADER', 'NO_QUORUM', 'DRAINING', 'OVERLOADED', 'RATE_LIMITED'];
// These attempts may have taken effect. An error without a reason comes from gRPC, as after a broken connection.
const IN_DOUBT = ['OUTCOME_UNKNOWN', 'DEADLINE_EXCEEDED', ''];
// These refusals also settle the earlier attempts of the same request.
const FINAL = ['INVALID_ARGUMENT', 'WRONG_FENCING_TOKEN', 'GRANT_ENDED', 'RESULT_NOT_KEPT'];

// Numbers of 64 bits become strings, because a JavaScript number would round them.
const protos = loadSync(['status.proto', ...['kv', 'lock', 'group'].map((area) => `quorate/${area}/v1/${area}.proto`)], {
  includeDirs: [import.meta.dirname, `${import.meta.dirname}/../../proto`],
  longs: String,
  defaults: true,
});

const { QUORATE_ENDPOINTS = '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403', QUORATE_TLS_CA, QUORATE_TOKEN } = process.env;
const credentials = QUORATE_TLS_CA ? grpc.credentials.createSsl(readFileSync(QUORATE_TLS_CA)) : grpc.credentials.createInsecure();
const options = {
  // Only keepalives detect a frozen node behind a call that waits.
  'grpc.keepalive_time_ms': 2000,
  'grpc.keepalive_timeout_ms': 2000,
  'grpc.max_reconnect_backoff_ms': 1000,
  'grpc.max_receive_message_length': 64 << 20,
};
const nodes = QUORATE_ENDPOINTS.split(',').map((address) => new grpc.Client(address, credentials, options));
let current = 0;

export const Kv = protos['quorate.kv.v1.KvService'];
export const Lock = protos['quorate.lock.v1.LockService'];
export const Group = protos['quorate.group.v1.GroupService'];

export const toMs = (duration) => Number(duration.seconds) * 1000 + duration.nanos / 1e6;

/**
 * Sends a request until a node answers or `timeoutMs` has passed. A node may hold an attempt for `waitMs`.
 * An error has a `reason`. If that is OUTCOME_UNKNOWN, the request may have taken effect, or may still do so.
 */
export async function call(method, fields, { waitMs = 0, timeoutMs = waitMs + 10_000 } = {}) {
  // All attempts have the same id, so at most one takes effect. A request without this field ignores it.
  const request = { requestId: uuidv7(), ...fields };
  const deadline = performance.now() + timeoutMs;
  // A frozen node must leave time for another one.
  const attemptMs = waitMs + Math.min(timeoutMs / 2, 2000);
  let isInDoubt = false;
  for (let failures = 0; ; failures++) {
    const node = current;
    try {
      return await attempt(nodes[node], method, request, Math.min(attemptMs, deadline - performance.now()));
    } catch (error) {
      const reason = detail(error, 'ErrorInfo')?.reason ?? '';
      const mayRetry = TRANSIENT.includes(reason) || IN_DOUBT.includes(reason);
      isInDoubt ||= IN_DOUBT.includes(reason);
      let pauseMs = Math.min(20 * 2 ** failures, 500) * (0.5 + Math.random() / 2);
      if (reason === 'RATE_LIMITED') pauseMs = toMs(detail(error, 'RetryInfo').retryDelay);
      else if (mayRetry && current === node) current = (node + 1) % nodes.length;
      if (!mayRetry || performance.now() + pauseMs >= deadline) {
        throw Object.assign(error, { reason: isInDoubt && !FINAL.includes(reason) ? 'OUTCOME_UNKNOWN' : reason });
      }
      await sleep(pauseMs);
    }
  }
}

async function attempt(node, method, request, timeoutMs) {
  const metadata = new grpc.Metadata();
  if (QUORATE_TOKEN) metadata.set('authorization', `Bearer ${QUORATE_TOKEN}`);
  const deadline = Date.now() + timeoutMs;
  return new Promise((resolve, reject) => {
    const done = (error, response) => (error ? reject(error) : resolve(response));
    node.makeUnaryRequest(method.path, method.requestSerialize, method.responseDeserialize, request, metadata, { deadline }, done);
  });
}

/** Decodes one of the standard details of a gRPC error, if the error has it. */
function detail(error, name) {
  const [status] = error.metadata?.get('grpc-status-details-bin') ?? [];
  const found = status && protos['google.rpc.Status'].deserialize(status).details.find((any) => any.type_url.endsWith(`/google.rpc.${name}`));
  return found && protos[`google.rpc.${name}`].deserialize(found.value);
}
