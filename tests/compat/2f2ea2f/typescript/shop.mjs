// Two apps of release 0.4 in one namespace.
//
// `deploy` syncs both, enqueues three jobs with keys, and prints their ids. `redeploy` syncs a changed shop, and does them.
import assert from 'node:assert/strict';

import { App } from 'campanile';

const isFirst = process.argv[2] === 'deploy';
const shop = new App(undefined, { queue: 'shop' });
const reports = new App(undefined, { queue: 'reports' });
const orders = [{ id: 1 }, { id: 2 }, { id: 3 }];
const mailed = [];

const mail = shop.task('mail', { retry: { max_attempts: isFirst ? 10 : 5 }, labels: { team: 'shop' } }, (order) => {
  mailed.push(order);
  return order.id;
});
shop.task('cleanup', { cron: '0 30 2 1 1 * 2099', timeZone: 'Europe/Berlin', queue: 'chores' }, () => {});
reports.task('report', { cron: '0 0 6 1 1 * 2099' }, () => {});

if (isFirst) {
  assert.ok(!Object.values({ ...(await shop.sync()), ...(await reports.sync()) }).includes('skipped'));
  const one = await mail.enqueue(orders[0], { idempotencyKey: 'one' });
  const batch = await mail.enqueueMany(orders.slice(1), { idempotencyKey: 'batch' });
  console.log(...[one, ...batch].map((run) => run.id));
} else {
  const changes = await shop.sync();
  assert.equal(changes.mail, 'updated');
  assert.match(changes.cleanup, /^(unchanged|updated)$/);
  const waiting = (await shop.client.findRuns({ task: 'mail' })).items;
  const worker = shop.worker();
  const working = worker.run();
  const results = await Promise.all(waiting.map((run) => mail.run(run.id).result({ timeout: 90 })));
  worker.drain();
  await working;
  assert.deepEqual(results.sort(), [1, 2, 3]);
  assert.deepEqual(mailed, orders);
}
