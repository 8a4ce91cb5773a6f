// Runs that wait in the worker for a slot. The conformance tests have the cases that all SDKs share.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';

import { ClaimSizer } from '../dist/worker/ahead.js';
import { createQueue } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

/** Adds backlogs until `isDone`, and checks that each run succeeds at its first attempt. Returns their ids. */
async function workUntil(queue, isDone) {
  const ids = [];
  await waitFor('runs to wait in the worker', async () => {
    for (const { run } of await queue.client.triggerMany(queue.name, Array(50).fill({}))) {
      assert.equal((await queue.reach(run, 'succeeded')).attempt, 1);
      ids.push(run);
    }
    return isDone();
  });
  return ids;
}

test('a claim asks ahead for what the slots finish during two claims, within its limits', () => {
  const size = ({ slots = 4, jobMs, claimMs = 3, held = 0, mayClaimAhead = true }) => {
    const sizer = new ClaimSizer(slots);
    if (jobMs) sizer.noteJob(jobMs);
    sizer.noteClaim(claimMs);
    return sizer.size(held, mayClaimAhead);
  };
  assert.deepEqual(size({ jobMs: 1 }), { max: 4, ahead: 24 });
  assert.deepEqual(size({ jobMs: 1, held: 3 }), { max: 1, ahead: 24 });
  assert.deepEqual(size({ jobMs: 1, held: 10 }), { max: 0, ahead: 18 });
  assert.deepEqual(size({ jobMs: 1, held: 30 }), { max: 0, ahead: 0 });
  assert.deepEqual(size({ jobMs: 10, claimMs: 400 }), { max: 4, ahead: 20 });
  assert.deepEqual(size({ jobMs: 0.01 }), { max: 4, ahead: 128 });
  assert.deepEqual(size({ jobMs: 1, slots: 990 }), { max: 990, ahead: 10 });
  for (const load of [{}, { jobMs: 51 }, { jobMs: 1, mayClaimAhead: false }]) {
    assert.deepEqual(size(load), { max: 4, ahead: 0 });
  }
});

test('a blocked event loop leaves its waiting runs to another worker, and never starts them', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  // This does all runs that it gets, until it has had the given ones.
  const program = `import { Client } from '${import.meta.resolve('campanile')}';
    const client = new Client('${node.endpoint}');
    const worker = 'other';
    const done = [];
    while (!process.argv.slice(1).every((id) => done.includes(id))) {
      const claimed = await client.claim({ worker, queues: ['${queue.name}'], max: 100, wait: '20s' });
      const runs = claimed.runs.map(({ run, token }) => ({ run, token }));
      await client.beat({ worker, runs });
      await client.complete({ worker, runs: runs.map((run) => ({ ...run, result: 'succeed' })) });
      done.push(...runs.map(({ run }) => run));
    }
    console.log(JSON.stringify(done));`;
  const started = [];
  let doneElsewhere;
  queue.work(async ({ runId }) => {
    if (started.push(runId) % 20 !== 0 || doneElsewhere) return;
    const { items } = await queue.client.listRuns(queue.name, { state: 'running' });
    const waiting = items.map(({ id }) => id).filter((id) => !started.includes(id));
    if (waiting.length === 0) return;
    doneElsewhere = JSON.parse(execFileSync(process.execPath, ['--input-type=module', '-e', program, ...waiting]));
  });
  const ids = await workUntil(queue, () => doneElsewhere);
  assert.deepEqual([...started, ...doneElsewhere].sort(), ids.sort());
  assert.deepEqual(queue.errors, []);
});

test('the runs of a repeated claim wait for a slot, and cost no attempt', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  let lost;
  const proxy = await startProxy(node.endpoint, async (request, forward) => {
    const response = await forward();
    const { max, claim_id: id } = JSON.parse(request.body);
    if (lost || max !== 0 || JSON.parse(response.body).runs.length < 3) return response;
    lost = id;
  });
  const started = [];
  let running = 0;
  let mostRunning = 0;
  const handler = async ({ runId }) => {
    started.push(runId);
    mostRunning = Math.max(mostRunning, ++running);
    for (let turn = 0; turn < 10; turn++) await setImmediate();
    running--;
  };
  queue.work(handler, { endpoints: proxy.endpoint, concurrency: 2 });
  const ids = await workUntil(queue, () => lost);
  assert.deepEqual(started.sort(), ids.sort());
  assert.equal(mostRunning, 2);
  assert.equal(proxy.requests.filter(({ body }) => body.includes(lost)).length, 2);
});
