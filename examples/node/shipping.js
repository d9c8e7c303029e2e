// Ships each order of the stream `parcels`. Several of these programs share the work. Usage: node shipping.js
import { setTimeout as sleep } from 'node:timers/promises';
import { call, Kv } from './client.js';
import { consume } from './consumer.js';

await consume({ name: 'shipping', stream: 'parcels', ackTimeout: { seconds: 4 }, maxAttempts: 3 }, async (event, signal) => {
  const { order, seconds = 0 } = JSON.parse(event.data);
  if (!order) throw new Error('the event names no order');
  console.log(`packing ${order}`);
  await sleep(seconds * 1000, null, { signal });
  // An event can arrive twice. Writing the same key again does no harm.
  await call(Kv.Put, { key: Buffer.from(`shipped/${order}`), value: Buffer.from(event.id) });
  console.log(`shipped ${order}`);
});
