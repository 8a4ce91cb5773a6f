// Measures how many empty jobs per second one worker process does: node bench.mjs ENDPOINT [JOBS] [CONCURRENCY]
//
// The jobs are enqueued first. The time runs from the worker's start until the cluster has the last result.
import { setTimeout } from 'node:timers/promises';

import { Client, Worker } from 'campanile';

const BATCH = 1000;

const [endpoint, ...numbers] = process.argv.slice(2);
const [jobs = 50_000, concurrency = 1000] = numbers.map(Number);
if (!endpoint || !Number.isInteger(jobs) || jobs < 1) {
  console.error('usage: node bench.mjs ENDPOINT [JOBS] [CONCURRENCY]');
  process.exit(2);
}
const client = new Client(endpoint);
const queue = `bench-typescript-${Date.now()}`;
const worker = new Worker(endpoint, { queues: [queue], concurrency });

const line = `${JSON.stringify({ schedules: [{ delay: '0s' }], target: { queue: { name: queue } } })}\n`;
for (let sent = 0; sent < jobs; sent += BATCH) {
  const results = await client.createBatch(line.repeat(Math.min(BATCH, jobs - sent)), {
    idempotencyKey: `${queue}-${sent}`,
  });
  const rejected = results.split('\n').find((result) => result && JSON.parse(result).error);
  if (rejected) throw new Error(`a job was rejected: ${rejected}`);
}
while ((await client.getQueue(queue)).waiting < jobs) await setTimeout(100);

let done = 0;
worker.default(() => {
  if (++done === jobs) worker.drain();
});
const [startedAt, cpuBefore] = [performance.now(), process.cpuUsage()];
await worker.run();
const seconds = (performance.now() - startedAt) / 1000;
const { user, system } = process.cpuUsage(cpuBefore);

const { waiting, leased } = await client.getQueue(queue);
if (waiting + leased > 0) throw new Error(`${waiting + leased} jobs did not finish`);
await client.deleteQueue(queue);
const details = `${jobs} jobs, concurrency ${concurrency}, ${Math.round((user + system) / jobs)} µs of CPU per job`;
console.log(`${Math.round(jobs / seconds)} jobs/s (${details})`);
