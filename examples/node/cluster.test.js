// Runs both programs against three real nodes, under faults. QUORATE_PROGRAM names the server; by default it is searched in PATH.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

const PROGRAM = process.env.QUORATE_PROGRAM ?? 'quorate';
const DEADLINE_MS = 40_000;

describe('the example', { concurrency: true }, () => {
  test('no invoice number is used twice when the leader dies and the holder freezes', async (context) => {
    const cluster = await startCluster(context);
    const written = (program) => program.lines.filter((line) => line.startsWith('wrote')).map((line) => line.match(/\d+/g).map(Number));
    const first = cluster.run('invoices.js');
    await until('the first invoice', () => written(first).length);
    const second = cluster.run('invoices.js');
    await until('a waiter', async () => (await cluster.quorate('lock', 'describe', 'invoices')).includes(`pid ${second.pid}`));

    // Twenty more invoices take longer than the TTL, so the holder must have renewed at another node.
    await cluster.signalLeader('SIGKILL');
    const count = written(first).length + 20;
    await until('invoices after the failover', () => written(first).length >= count && first.lines.at(-1).startsWith('preparing'));
    assert.deepEqual(second.lines, []);

    first.kill('SIGSTOP');
    await until('invoices of the successor', () => written(second).length >= 2);
    const lastLine = first.lines.at(-1);
    first.kill('SIGCONT');
    await until('the end of the old holder', () => first.lines.at(-1) === 'lost the lock' && first.exitCode === 1);

    // On a busy machine, the signal can come after the write. Otherwise only the fencing token stops that write.
    if (lastLine === second.lines[0]) assert.equal(first.lines.at(-2), lastLine.replace('preparing', 'the cluster refused'));
    const numbers = [...written(first), ...written(second)].map(([number]) => number);
    assert.deepEqual(
      numbers,
      numbers.map((_, index) => index + 1),
    );
    assert.ok(written(first)[0][1] < written(second)[0][1], 'the successor has a larger token');
  });

  test('each order is shipped or parked when the leader freezes, and slow work keeps its event', async (context) => {
    const cluster = await startCluster(context);
    const append = (...orders) => cluster.append('parcels', orders.map((data) => JSON.stringify({ type: 'Ordered', data })).join('\n'));
    const consumers = [cluster.run('shipping.js'), cluster.run('shipping.js')];
    const count = (line) => consumers.flatMap((consumer) => consumer.lines).filter((printed) => printed === line).length;

    // This order takes longer than the ack timeout. Without Extend, the idle consumer would get it too.
    await append({ order: 'piano', seconds: 6 }, { no: 'order' });
    await until('the slow order', () => count('shipped piano'));
    assert.equal(count('packing piano'), 1);

    const orders = Array.from({ length: 20 }, (_, index) => `book-${index}`);
    await append(...orders.map((order) => ({ order, seconds: 0.2 })));
    await until('the first book', () => count('shipped book-0'));
    await cluster.signalLeader('SIGSTOP');
    await until('all books', () => orders.every((order) => count(`shipped ${order}`)));
    await until('a lag of 0', async () => /"lag": ?"?0\b/.test(await cluster.quorate('events', 'groups', 'describe', 'shipping')));
    assert.equal((await cluster.quorate('kv', 'list', '--prefix', 'shipped/')).match(/shipped\//g).length, orders.length + 1);
    assert.deepEqual((await cluster.quorate('events', 'groups', 'parked', 'shipping')).match(/Error: [^"]+/g), ['Error: the event names no order']);
  });
});

/** Returns the first result of `condition` that is true. */
async function until(what, condition) {
  for (const deadline = performance.now() + DEADLINE_MS; performance.now() < deadline; await sleep(20)) {
    const result = await condition();
    if (result) return result;
  }
  assert.fail(`gave up waiting for ${what}`);
}

async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(servers.map((server) => once(server, 'listening')));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), 'close')));
  return addresses;
}

/** Starts three nodes. All processes and files are removed when the test ends. */
async function startCluster(context) {
  const cwd = mkdtempSync(`${tmpdir()}/quorate-node-`);
  const env = { PATH: process.env.PATH };
  const children = [];
  context.after(async () => {
    await Promise.all(children.map((child) => child.kill('SIGKILL') && once(child, 'exit')));
    for (const child of children.filter(({ lines }) => lines.length)) context.diagnostic(`pid ${child.pid} ended with: ${child.lines.slice(-3).join('; ')}`);
    rmSync(cwd, { recursive: true });
  });

  function start(program, args) {
    const child = Object.assign(spawn(program, args, { cwd, env, stdio: ['ignore', 'pipe', 'inherit'] }), { lines: [] });
    createInterface(child.stdout).on('line', (line) => child.lines.push(line));
    children.push(child);
    return child;
  }

  function command(args, input) {
    const running = promisify(execFile)(PROGRAM, ['--output=json', '--timeout=20s', ...args], { cwd, env, timeout: DEADLINE_MS });
    running.child.stdin.end(input);
    return running.then(({ stdout }) => stdout);
  }

  const addresses = await freeAddresses(9);
  const [clients, peers, admins] = [0, 3, 6].map((index) => addresses.slice(index, index + 3));
  const members = peers.map((peer, index) => `${index + 1}=${peer}`);
  const nodes = clients.map((address, index) => {
    const own = [`--id=${index + 1}`, `--data-dir=node-${index}`, `--listen=${address}`, `--peer-listen=${peers[index]}`, `--admin-listen=${admins[index]}`];
    return start(PROGRAM, ['node', '--bootstrap', `--initial-cluster=${members}`, '--min-free-disk=0', '--log-level=error', ...own]);
  });
  env.QUORATE_ENDPOINTS = clients.join();
  await command(['kv', 'put', 'ready', 'yes']);

  // The programs begin at the first endpoint. With the leader there, its fault hits their connections too.
  const leader = () => until('a leader', async () => Number(JSON.parse(await command(['status'])).leaderId));
  env.QUORATE_ENDPOINTS = [...new Set([clients[(await leader()) - 1], ...clients])].join();

  return {
    run: (file) => start(process.execPath, [`${import.meta.dirname}/${file}`]),
    quorate: (...args) => command(args),
    append: (stream, events) => command(['events', 'append', stream], events),
    signalLeader: async (signal) => nodes[(await leader()) - 1].kill(signal),
  };
}
