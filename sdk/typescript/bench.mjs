// Measures whole jobs under several loads, beside BullMQ on a Redis that syncs every write:
//
//     CAMPANILE_BINARY=... node bench.mjs [--loads=busy,idle] [--nodes=1,3] [--rounds=3] [--jobs=N] [--concurrency=N]
//                                         [--baseline=DIR] [--baseline-binary=PATH] [--without-peer]
//
// All of LOADS run by default, and --jobs and --concurrency replace their sizes. A baseline takes turns with this build. It
// has another built copy of this package with --baseline, and other nodes with --baseline-binary.
//
// It needs Linux and `redis-server`, and installs BullMQ in a temporary directory. The systems take turns, each time
// with new servers and a new application process. The tables have the medians.
import { execFileSync, fork, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { parseArgs } from 'node:util';

import { BINARY, freePort, startNode, stopProcess } from './test/support/node.mjs';

const PEER = ['bullmq@6.9.0', 'ioredis@6.2.0'];
const TICK_MICROSECONDS = 10_000;
const IDLE_MILLISECONDS = 100;

/**
 * A producer awaits each enqueue. The producers are in the worker's process, or in each of `processes` others. A handler
 * awaits a timer of `workMs`, if that is above 0.
 */
const DEFAULT_LOAD = { producers: 64, processes: 0, concurrency: 200, tasks: 1, textBytes: 0, workMs: 0 };
const LOADS = {
  busy: { jobs: 20_000, lone: true },
  'one-producer': { jobs: 1000, producers: 1 },
  'four-slots': { jobs: 8000, concurrency: 4 },
  'four-slots-1ms': { jobs: 4000, concurrency: 4, workMs: 1 },
  'twenty-slots-10ms': { jobs: 4000, concurrency: 20, workMs: 10 },
  'four-slots-large': { jobs: 2000, concurrency: 4, textBytes: 20_000 },
  'many-tasks': { jobs: 8000, tasks: 50 },
  'large-payloads': { jobs: 4000, textBytes: 20_000 },
  idle: { jobs: 1000, producers: 1, idle: true },
  'eight-processes': { jobs: 4000, producers: 1, processes: 8 },
};
const TITLES = {
  rate: 'Jobs/s',
  application: 'App µs/job',
  servers: 'Servers µs/job',
  lone: 'Lone enqueue µs',
  latency: 'Enqueue to handler µs',
};

/** Each of these connects to its servers. `work` starts a worker, and returns a function that drains it. */
const APPLICATIONS = {
  async campanile({ sdk, endpoint, concurrency }, names, handler) {
    const { App } = await import(sdk);
    const app = new App(endpoint, { queue: 'bench' });
    const tasks = names.map((name) => app.task(name, handler));
    await app.sync();
    return {
      enqueue: (index, payload) => tasks[index].enqueue(payload),
      work() {
        const worker = app.worker({ concurrency });
        const stopped = worker.run();
        return () => (worker.drain(), stopped);
      },
      countSucceeded: async () => (await app.client.countRuns()).items.reduce((sum, item) => sum + item.succeeded, 0),
    };
  },
  async bullmq({ port, directory, concurrency }, names, handler) {
    const { Queue, Worker } = createRequire(join(directory, 'package.json'))('bullmq');
    const connection = { host: '127.0.0.1', port };
    const queue = new Queue('bench', { connection });
    return {
      enqueue: (index, payload) => queue.add(names[index], payload),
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

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** An idle job takes long, so a twentieth as many are timed. */
const timedJobs = ({ jobs, idle }) => (idle ? Math.ceil(jobs / 20) : jobs);

async function measure(count, serverPid, children, action) {
  const applicationTime = () => {
    const { user, system } = process.cpuUsage();
    return children.reduce((sum, child) => sum + processorTime(child.pid), user + system);
  };
  const serversBefore = processorTime(serverPid);
  const before = applicationTime();
  const startedAt = performance.now();
  await action();
  const seconds = (performance.now() - startedAt) / 1000;
  const application = (applicationTime() - before) / count;
  const servers = (processorTime(serverPid) - serversBefore) / count;
  return { rate: count / seconds, application, servers };
}

async function measureLatency(count, doJobs) {
  const latencies = [];
  while (latencies.length < count) {
    await setTimeout(IDLE_MILLISECONDS);
    const startedAt = performance.now();
    latencies.push((await doJobs(1)) - startedAt);
  }
  return { latency: median(latencies) * 1000 };
}

async function connect(settings, handler) {
  const { application, tasks, textBytes } = settings;
  const names = Array.from({ length: tasks }, (_, index) => `bench-${index}`);
  const { enqueue, ...rest } = await APPLICATIONS[application](settings, names, handler);
  // Random, so that compression does not make it small.
  const text = textBytes ? { text: randomBytes(textBytes).toString('base64').slice(0, textBytes) } : {};
  const produce = (count, producers = settings.producers) => {
    const producer = async () => {
      while (count > 0) await enqueue(count % tasks, { order: count--, to: 'ann@example.org', ...text });
    };
    return Promise.all(Array.from({ length: producers }, producer));
  };
  return { produce, ...rest };
}

const forkAs = (role, settings) => fork(fileURLToPath(import.meta.url), [role, JSON.stringify(settings)]);

/** A producing process. Each message to it is a number of jobs, and it says when it is ready for the next. */
async function runProducer(settings) {
  const { produce } = await connect(settings, () => undefined);
  process.on('message', (count) => produce(count).then(() => process.send('ready')));
  process.send('ready');
}

async function startProducer(settings) {
  const child = forkAs('producer', settings).on('exit', () => {
    throw new Error('a producing process failed');
  });
  await once(child, 'message');
  return child;
}

function produceIn(children, count) {
  children.forEach((child, index) => child.send(Math.floor((count + index) / children.length)));
  return Promise.all(children.map((child) => once(child, 'message')));
}

/** The worker's process. A quarter as many jobs come first, to warm it up. */
async function runApplication(settings) {
  const { jobs, processes, pid, workMs } = settings;
  let onJob;
  const handler = workMs ? () => setTimeout(workMs).then(() => void onJob()) : () => void onJob();
  const { produce, work, countSucceeded } = await connect(settings, handler);
  const children = await Promise.all(Array.from({ length: processes }, () => startProducer(settings)));
  /** Returns the time at which the last handler ended. */
  const doJobs = async (count) => {
    const handled = new Promise((resolve) => (onJob = () => --count === 0 && resolve(performance.now())));
    await (processes ? produceIn(children, count) : produce(count));
    return handled;
  };
  const drain = work();
  const warmUp = Math.ceil(jobs / 4);
  await doJobs(warmUp);
  const timed = timedJobs(settings);
  const result = settings.idle
    ? await measureLatency(timed, doJobs).finally(drain)
    : await measure(timed, pid, children, () => doJobs(timed).then(drain));
  const succeeded = await countSucceeded();
  if (succeeded !== warmUp + timed) throw new Error(`${succeeded} of ${warmUp + timed} jobs succeeded`);
  if (!settings.lone) return result;
  const loneCalls = Math.ceil(jobs / 30);
  await produce(loneCalls, 1);
  const lone = await measure(loneCalls, pid, [], () => produce(loneCalls, 1));
  return { ...result, lone: lone.application };
}

async function startRedis() {
  const port = await freePort();
  const data = mkdtempSync(join(tmpdir(), 'campanile-redis-'));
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

async function takeTurn({ start, ...system }, load) {
  const { stop, ...servers } = await start();
  try {
    const child = forkAs('application', { ...servers, ...system, ...load });
    let result;
    child.on('message', (message) => (result = message));
    await once(child, 'close');
    if (!result) throw new Error(`the application failed on ${system.name}`);
    return result;
  } finally {
    await stop();
  }
}

/** The ratios compare the first column: the rate, or the latency. */
function printTable(systems, rounds) {
  const fields = Object.keys(rounds[0][0]);
  const medians = (system) =>
    fields.map((field) => median(rounds.map((round) => round[systems.indexOf(system)][field])));
  const ratio = (system, other) => (other ? `${(medians(system)[0] / medians(other)[0]).toFixed(2)}x` : '');
  const peer = systems.find(({ application }) => application === 'bullmq');
  const columns = fields.map((field, index) => [TITLES[field], (system) => medians(system)[index].toFixed(0)]);
  if (peer) columns.push(['Of BullMQ', (system) => ratio(system, peer)]);
  if (systems.some(({ baseline }) => baseline))
    columns.push(['Of baseline', (system) => ratio(system, system.baseline)]);
  console.log(''.padEnd(22) + columns.map(([title]) => `  ${title}`).join(''));
  for (const system of systems) {
    console.log(
      system.name.padEnd(22) + columns.map(([title, cell]) => cell(system).padStart(title.length + 2)).join(''),
    );
  }
  console.log();
}

function positive(flag, text) {
  if (!Number.isInteger(Number(text)) || Number(text) < 1)
    throw new Error(`--${flag}: "${text}" is not a positive integer`);
  return Number(text);
}

function chooseLoads(values) {
  return values.loads.split(',').map((name) => {
    if (!Object.hasOwn(LOADS, name))
      throw new Error(`--loads: "${name}" is not one of ${Object.keys(LOADS).join(', ')}`);
    const load = { ...DEFAULT_LOAD, ...LOADS[name] };
    for (const flag of ['jobs', 'concurrency']) load[flag] = positive(flag, values[flag] ?? load[flag]);
    return [name, load];
  });
}

function chooseClusters(values) {
  const baselineSdk = values.baseline && pathToFileURL(join(values.baseline, 'dist/index.js'));
  if (baselineSdk && !existsSync(baselineSdk)) throw new Error(`--baseline: ${values.baseline} has no dist/index.js`);
  const binary = values['baseline-binary'];
  if (binary && !existsSync(binary)) throw new Error(`--baseline-binary: ${binary} does not exist`);
  return values.nodes.split(',').flatMap((text) => {
    const nodes = positive('nodes', text);
    const size = { 1: 'one node', 3: 'three nodes' }[nodes] ?? `${nodes} nodes`;
    const start = () => startNode({ nodes });
    const system = { name: `Campanile, ${size}`, application: 'campanile', sdk: 'campanile', start };
    if (!baselineSdk && !binary) return [system];
    const baseline = {
      ...system,
      name: `Baseline, ${size}`,
      sdk: baselineSdk?.href ?? system.sdk,
      start: () => startNode({ nodes, binary }),
    };
    return [{ ...system, baseline }, baseline];
  });
}

async function compare() {
  const { values } = parseArgs({
    options: {
      loads: { type: 'string', default: Object.keys(LOADS).join() },
      nodes: { type: 'string', default: '1,3' },
      rounds: { type: 'string', default: '3' },
      jobs: { type: 'string' },
      concurrency: { type: 'string' },
      baseline: { type: 'string' },
      'baseline-binary': { type: 'string' },
      'without-peer': { type: 'boolean' },
    },
  });
  const roundCount = positive('rounds', values.rounds);
  const loads = chooseLoads(values);
  const systems = chooseClusters(values);
  if (!BINARY) throw new Error('set CAMPANILE_BINARY to an optimised build of campanile');
  if (!values['without-peer']) {
    const directory = mkdtempSync(join(tmpdir(), 'campanile-peer-'));
    process.once('exit', () => rmSync(directory, { recursive: true }));
    const flags = [`--prefix=${directory}`, '--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund'];
    execFileSync('npm', ['install', '--loglevel=error', ...flags, ...PEER], { stdio: ['ignore', 'ignore', 'inherit'] });
    systems.push({ name: 'BullMQ, Redis', application: 'bullmq', directory, start: startRedis });
  }
  // The servers of each turn add a listener for the exit.
  process.setMaxListeners(0);
  for (const [name, load] of loads) {
    const rounds = Array.from({ length: roundCount }, () => []);
    for (const round of rounds) {
      for (const system of systems) round.push(await takeTurn(system, load));
    }
    console.log(`${name}: ${timedJobs(load)} jobs, and a worker with a concurrency of ${load.concurrency}`);
    printTable(systems, rounds);
  }
}

if (process.send) {
  process.on('disconnect', () => process.exit());
  const settings = JSON.parse(process.argv[3]);
  if (process.argv[2] === 'producer') await runProducer(settings);
  else process.send(await runApplication(settings), () => process.exit());
} else await compare();
