// Holds a lock while some work runs: renewals, a local deadline, and the release.
import { setTimeout as sleep } from 'node:timers/promises';
import { call, Lock, toMs } from './client.js';

/**
 * Waits for the lock, and runs `work(lock, isHeld)`. The work must stop once `isHeld()` is false,
 * and must pass `lock`, which has the fencing token, with each write.
 */
export async function withLock(name, ttlSeconds, work) {
  let { lock, validUntil } = await acquire(name, ttlSeconds);
  // This reads the clock, so it is right even if no timer has run since a pause of the process.
  const isHeld = () => performance.now() < validUntil;

  async function keepRenewing() {
    while (isHeld()) {
      // Renew when two thirds of the TTL are left, so that there is time for a failover.
      await sleep(Math.max(validUntil - (ttlSeconds * 2000) / 3 - performance.now(), 0), null, { ref: false });
      if (!isHeld()) return;
      const renewedUntil = await renew(lock, validUntil - performance.now()).catch(() => 0);
      // A lost lock stays lost, because the work may have seen the loss.
      if (isHeld()) validUntil = renewedUntil;
    }
  }

  keepRenewing();
  try {
    return await work(lock, isHeld);
  } finally {
    validUntil = 0;
    // If the release fails, the lock is lost already or expires after its TTL.
    await call(Lock.Release, lock).catch(() => {});
  }
}

async function acquire(name, ttlSeconds) {
  for (;;) {
    try {
      const request = { name, ttl: { seconds: ttlSeconds }, owner: `pid ${process.pid}` };
      const { fencingToken } = await call(Lock.Acquire, request, { waitMs: Infinity });
      const lock = { name, fencingToken };
      // The lock was granted at an unknown time during the wait, so only a renewal gives a deadline.
      return { lock, validUntil: await renew(lock) };
    } catch (error) {
      // If the grant expired before its first use, queue again with a new request id.
      if (!['GRANT_ENDED', 'WRONG_FENCING_TOKEN'].includes(error.reason)) throw error;
    }
  }
}

/** Returns the time until which the lock is certainly held. The margin allows for clocks of different speeds. */
async function renew(lock, timeoutMs) {
  const sent = performance.now();
  const { ttl } = await call(Lock.Renew, lock, { timeoutMs });
  return sent + 0.95 * toMs(ttl);
}
