// Acquires a lock with generated stubs, and prints its fencing token. Usage: node acquire.js ADDRESS LOCK
import { credentials } from '@grpc/grpc-js';
import { AcquireRequest, LockServiceClient } from './gen/quorate/lock/v1/lock.js';

const [address, name] = process.argv.slice(2);
const locks = new LockServiceClient(address, credentials.createInsecure());
locks.acquire(AcquireRequest.create({ name }), (error, grant) => {
  if (error) throw error;
  const token: bigint = grant.fencingToken;
  console.log(token.toString());
  locks.close();
});
