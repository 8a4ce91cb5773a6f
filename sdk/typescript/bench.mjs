// Measures whole jobs, enqueued and worked by one process, beside BullMQ on a Redis that syncs every write:
//
//     CAMPANILE_BINARY=... node bench.mjs [--jobs=15000] [--concurrency=64] [--rounds=3] [--without-peer]
//
// It needs Linux and `redis-server`, and installs BullMQ in a temporary directory. The systems take turns, each time
// with new servers and a new application process. The table has the medians.
import { execFileSync, fork, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';

import { App } from 'campanile';

import { BINARY, freePort, startNode, stopProcess } from './test/support/node.mjs';

const PEER = ['bullmq@6.9.0', 'ioredis@6.2.0'];
const PRODUCERS = 64;
const TICK_MICROSECONDS = 10_000;

/** Each of these connects to its servers. `work` starts a worker, and returns a function that drains it. */
const APPLICATIONS = {
  async campanile({ endpoint, concurrency }, handler) {
    const app = new App(endpoint, { queue: 'bench' });
    const task = app.task('bench', handler);
    await app.sync();
    return {
      enqueue: (payload) => task.enqueue(payload),
      work() {
        const worker = app.worker({ concurrency });
        const stopped = worker.run();
        return () => (worker.drain(), stopped);
      },
      countSucceeded: async () => (await app.client.countRuns()).items.reduce((sum, item) => sum + item.succeeded, 0),
    };
  },
  async bullmq({ port, directory, concurrency }, handler) {
    const { Queue, Worker } = createRequire(join(directory, 'package.json'))('bullmq');
    const connection = { host: '127.0.0.1', port };
    const queue = new Queue('bench', { connection });
    return {
      enqueue: (payload) => queue.add('bench', payload),
      work() {
        const worker = new Worker('bench', async () => handler(), { connection, concurrency });
        return () => worker.close();
      },
      countSucceeded: () => queue.getCompletedCount(),
    };
  },
};

/** Returns the processor time of a process and its descendants, in microseconds. */
function processorTime(pid) {
  const [userTicks, systemTicks] = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1).split(' ').slice(11);
  const children = readdirSync(`/proc/${pid}/task`).flatMap((thread) => {
    try {
      return readFileSync(`/proc/${pid}/task/${thread}/children`, 'utf8').match(/\d+/g) ?? [];
    } catch {
      // The thread has ended.
      return [];
    }
  });
  const own = (Number(userTicks) + Number(systemTicks)) * TICK_MICROSECONDS;
  return children.reduce((sum, child) => sum + processorTime(child), own);
}

async function measure(count, serverPid, action) {
  const [serversBefore, before, startedAt] = [processorTime(serverPid), process.cpuUsage(), performance.now()];
  await action();
  const seconds = (performance.now() - startedAt) / 1000;
  const { user, system } = process.cpuUsage(before);
  const servers = (processorTime(serverPid) - serversBefore) / count;
  return { rate: count / seconds, application: (user + system) / count, servers };
}

/** The application's process. A quarter as many jobs come first, to warm it up. */
async function runApplication(settings) {
  const { application, jobs, pid } = settings;
  let onJob;
  const { enqueue, work, countSucceeded } = await APPLICATIONS[application](settings, () => void onJob());
  const produce = (count, producers) => {
    const producer = async () => {
      while (count > 0) await enqueue({ order: count--, to: 'ann@example.org' });
    };
    return Promise.all(Array.from({ length: producers }, producer));
  };
  const doJobs = (count) => {
    const handled = new Promise((resolve) => (onJob = () => --count === 0 && resolve()));
    return Promise.all([produce(count, PRODUCERS), handled]);
  };
  const drain = work();
  const warmUp = Math.ceil(jobs / 4);
  await doJobs(warmUp);
  const whole = await measure(jobs, pid, () => doJobs(jobs).then(drain));
  const succeeded = await countSucceeded();
  if (succeeded !== warmUp + jobs) throw new Error(`${succeeded} of ${warmUp + jobs} jobs succeeded`);
  const loneCalls = Math.ceil(jobs / 30);
  await produce(loneCalls, 1);
  const lone = await measure(loneCalls, pid, () => produce(loneCalls, 1));
  return { ...whole, lone: lone.application };
}

async function startRedis() {
  const [port, data] = [await freePort(), mkdtempSync(join(tmpdir(), 'campanile-redis-'))];
  const settings = { bind: '127.0.0.1', port, dir: data, save: '', appendonly: 'yes', appendfsync: 'always' };
  const child = spawn(
    'redis-server',
    Object.entries(settings).flatMap(([name, value]) => [`--${name}`, String(value)]),
  );
  process.once('exit', () => child.kill());
  await new Promise((resolve, reject) => {
    let output = '';
    child.stdout.on('data', (chunk) => (output += chunk).includes('Ready to accept') && resolve());
    child.on('error', reject).on('close', () => reject(new Error(`Redis did not start: ${output}`)));
  });
  return { port, pid: child.pid, stop: () => stopProcess(child).then(() => rmSync(data, { recursive: true })) };
}

async function takeTurn({ start, ...system }, sizes) {
  const { stop, ...servers } = await start();
  try {
    const child = fork(fileURLToPath(import.meta.url), [JSON.stringify({ ...servers, ...system, ...sizes })]);
    let result;
    child.on('message', (message) => (result = message));
    await once(child, 'close');
    if (!result) throw new Error(`the application failed on ${system.name}`);
    return result;
  } finally {
    await stop();
  }
}

function printTable(systems, rounds) {
  const median = (index, field) => rounds.map((round) => round[index][field]).sort((a, b) => a - b)[rounds.length >> 1];
  const peer = systems.findIndex(({ application }) => application === 'bullmq');
  const rows = systems.map(({ name }, index) => [
    name,
    ...['rate', 'application', 'servers', 'lone'].map((field) => median(index, field).toFixed(0)),
    peer < 0 ? '' : `${(median(index, 'rate') / median(peer, 'rate')).toFixed(2)}x`,
  ]);
  const titles = ['', 'Jobs/s', 'App µs/job', 'Servers µs/job', 'Lone enqueue µs', 'Of BullMQ'];
  for (const [name, ...cells] of [titles, ...rows]) {
    console.log(name.padEnd(22) + cells.map((cell, index) => cell.padStart(titles[index + 1].length + 2)).join(''));
  }
}

async function compare() {
  const number = (value) => ({ type: 'string', default: value });
  const { values } = parseArgs({
    options: {
      jobs: number('15000'),
      concurrency: number('64'),
      rounds: number('3'),
      'without-peer': { type: 'boolean' },
    },
  });
  const [jobs, concurrency, roundCount] = [values.jobs, values.concurrency, values.rounds].map(Number);
  if (![jobs, concurrency, roundCount].every((value) => Number.isInteger(value) && value > 0)) {
    throw new Error('--jobs, --concurrency and --rounds must be positive integers');
  }
  if (!BINARY) throw new Error('set CAMPANILE_BINARY to an optimised build of campanile');
  const systems = [
    { name: 'Campanile, one node', application: 'campanile', start: () => startNode() },
    { name: 'Campanile, three nodes', application: 'campanile', start: () => startNode({ nodes: 3 }) },
  ];
  if (!values['without-peer']) {
    const directory = mkdtempSync(join(tmpdir(), 'campanile-peer-'));
    process.once('exit', () => rmSync(directory, { recursive: true }));
    const flags = [`--prefix=${directory}`, '--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund'];
    execFileSync('npm', ['install', '--loglevel=error', ...flags, ...PEER], { stdio: ['ignore', 'ignore', 'inherit'] });
    systems.push({ name: 'BullMQ, Redis', application: 'bullmq', directory, start: startRedis });
  }
  const rounds = Array.from({ length: roundCount }, () => []);
  for (const round of rounds) {
    for (const system of systems) round.push(await takeTurn(system, { jobs, concurrency }));
  }
  console.log(`${jobs} jobs from ${PRODUCERS} producers, and a worker with a concurrency of ${concurrency}`);
  printTable(systems, rounds);
}

if (process.send) process.send(await runApplication(JSON.parse(process.argv[2])), () => process.exit());
else await compare();
