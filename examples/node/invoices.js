// Numbers invoices under a lock, so that no number is used twice. Usage: node invoices.js
import { setTimeout as sleep } from 'node:timers/promises';
import { call, Kv } from './client.js';
import { withLock } from './lock.js';

const key = Buffer.from('invoices/last');

await withLock('invoices', 6, async (lock, isHeld) => {
  while (isHeld()) {
    const { kvs } = await call(Kv.Range, { key });
    const number = Number(kvs[0]?.value.toString() ?? 0) + 1;
    console.log(`preparing invoice ${number}`);
    await sleep(300); // The process may pause here, for longer than the TTL.
    try {
      await call(Kv.Put, { key, value: Buffer.from(String(number)), requireLock: lock });
    } catch (error) {
      if (error.reason !== 'WRONG_FENCING_TOKEN') throw error;
      return console.log(`the cluster refused invoice ${number}`);
    }
    console.log(`wrote invoice ${number} with token ${lock.fencingToken}`);
  }
});
console.log('lost the lock');
process.exitCode = 1;
