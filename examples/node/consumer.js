// Consumes the events of a group: fetches one, extends its delivery during the work, and settles it.
import { call, Group, toMs } from './client.js';

/**
 * Creates the group unless it exists, and runs `handle(event, signal)` for each event, at least once.
 * `signal` aborts if the delivery has expired. If `handle` throws, the event is retried, and finally parked.
 */
export async function consume(settings, handle) {
  const { group } = await call(Group.Create, { group: settings });
  // One event at a time. With a larger batch, extend the events that wait for their turn too.
  const request = { group: group.name, consumer: `pid ${process.pid}`, max: 1, wait: { seconds: 5 } };
  for (;;) {
    // Fetch has no request id. If a response is lost, the group delivers its event again after the ack timeout.
    const response = await call(Group.Fetch, request, { waitMs: 5000, timeoutMs: Infinity });
    for (const delivery of response.deliveries) await deliver(group, delivery, handle);
  }
}

async function deliver(group, { event, deliveryId }, handle) {
  const delivery = { position: event.position, deliveryId };
  const expiry = new AbortController();
  const thirdMs = toMs(group.ackTimeout) / 3;
  const extending = setInterval(async () => {
    // After a failure, the next interval tries again.
    const response = await call(Group.Extend, { group: group.name, extensions: [delivery] }, { timeoutMs: thirdMs }).catch(() => null);
    if (response?.expired.length) expiry.abort();
  }, thirdMs);

  let outcome = { action: 'ACTION_ACKNOWLEDGE' };
  try {
    await handle(event, expiry.signal);
  } catch (error) {
    // A reason may have 1 KiB.
    outcome = { action: 'ACTION_RETRY', delay: { seconds: 1 }, reason: String(error).slice(0, 256) };
  }
  try {
    const { expired } = await call(Group.Settle, { group: group.name, settlements: [{ ...delivery, ...outcome }] });
    if (expired.length) console.error(`event ${event.position} was settled too late`);
  } catch (error) {
    console.error(`event ${event.position} may be delivered again: ${error.message}`);
  } finally {
    clearInterval(extending);
  }
}
