// Measures how many empty jobs per second one worker process does: node bench.mjs ENDPOINT [JOBS] [CONCURRENCY]
//
// The jobs are enqueued first. The time runs from the worker's start until the cluster has the last result.
import { setTimeout } from 'node:timers/promises';

import { Client, Worker } from 'campanile';

const BATCH = 2000;
const QUEUE = 'bench';

const [endpoint, ...numbers] = process.argv.slice(2);
const [jobs = 50_000, concurrency = 1000] = numbers.map(Number);
if (!endpoint || !Number.isInteger(jobs) || jobs < 1) {
  console.error('usage: node bench.mjs ENDPOINT [JOBS] [CONCURRENCY]');
  process.exit(2);
}
const namespace = `bench-${crypto.randomUUID().slice(0, 8)}`;
const client = new Client(endpoint, { namespace });
const worker = new Worker(endpoint, { namespace, queues: [QUEUE], concurrency });

async function fillQueue() {
  const task = { schedules: [{ delay: '0s' }], target: { queue: { name: QUEUE } } };
  for (let sent = 0; sent < jobs; sent += BATCH) {
    const tasks = Array(Math.min(BATCH, jobs - sent)).fill(task);
    const rejected = (await client.createBatch(tasks, { idempotencyKey: String(sent) })).find(({ error }) => error);
    if (rejected) throw new Error(`cannot create a job: ${rejected.error.detail}`);
  }
  while ((await client.getQueue(QUEUE)).waiting < jobs) await setTimeout(100);
}

await client.createNamespace(namespace);
try {
  await fillQueue();
  let done = 0;
  worker.default(() => {
    if (++done === jobs) worker.drain();
  });
  const [startedAt, cpuBefore] = [performance.now(), process.cpuUsage()];
  await worker.run();
  const seconds = (performance.now() - startedAt) / 1000;
  const { user, system } = process.cpuUsage(cpuBefore);

  const succeeded = (await client.countRuns()).items.reduce((sum, minute) => sum + minute.succeeded, 0);
  if (succeeded !== jobs) throw new Error(`only ${succeeded} of ${jobs} jobs succeeded`);
  const cpu = `${Math.round((user + system) / jobs)} µs of the worker's processor time each`;
  console.log(`${Math.round(jobs / seconds)} empty jobs/s (${jobs} jobs, concurrency ${concurrency}, ${cpu})`);
} finally {
  await client.deleteNamespace(namespace, { force: true });
}
