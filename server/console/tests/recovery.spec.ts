import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, rows, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';
import { NO_RETRY, QUEUE, type Namespace } from './support/namespace';
import { expectRefused } from './support/refusals';

const FAILURE = { result: 'fail', error: 'no luck' } as const;
const UNANSWERED = { result: 'fail', error: 'no answer', retry: 'timed_out' } as const;
const ORDER = {
  charge: { target: QUEUE, undo: { target: QUEUE, retry: NO_RETRY } },
  ship: { needs: ['charge'], target: QUEUE },
};

function ended(ns: Namespace, id: string): Promise<Schemas['RunView']> {
  return ns.send('GET', `runs/${id}?wait=30s`);
}

test('the plan refuses a changed input until it is kept, and the approver sees it', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', {
    draft: { target: QUEUE, with: { note: 'payload.note' } },
    approve: { needs: ['draft'], signal: {} },
    pay: { needs: ['approve'], target: QUEUE, with: { draft: 'steps.draft.output' } },
  });
  const { run } = await ns.send<Schemas['Triggered']>('POST', 'tasks/order/trigger', { payload: { note: HOSTILE } });
  await ns.work({ output: 1 });
  await ns.send('POST', `runs/${run}/steps/approve/reject`);
  await open(`runs/${run}`);
  await button(page, 'Retry').click();
  const dialog = page.getByRole('dialog');
  await expect(rows(dialog)).toHaveText([/draft\s*Keep/, /approve\s*Run/, /pay\s*Run/]);
  await dialog.getByLabel('Payload').fill('{"note": "other"}');
  await expect(dialog).toContainText('would be refused');
  await expect(button(dialog, 'Retry')).toBeDisabled();
  await expectAccessible(page);
  await dialog.getByLabel('Step draft').selectOption('keep');
  await confirm(page, 'Retry');
  await expect(page.getByLabel('Earlier input')).toContainText(SHOWN);
  await card(page, 'Steps')
    .getByRole('button', { name: /^draft/ })
    .click();
  await expect(card(page, 'Step draft')).toContainText('Stale');
});

test('a retry repeats a step of a child workflow @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('packing', { label: { target: QUEUE } });
  await ns.putWorkflow('order', { pack: { task: 'packing' }, ship: { needs: ['pack'], target: QUEUE } });
  const id = await ns.trigger('order');
  await ns.work();
  await ns.work(FAILURE);
  await open(`runs/${id}`);
  await button(page, 'Retry').click();
  await page.getByLabel('Search the plan').fill('pack/label');
  await page.getByLabel('Step pack/label').selectOption('from');
  await confirm(page, 'Retry');
  expect((await ns.run(await ns.work())).workflow?.step).toBe('label');
});

test('a step in doubt is resent for its undo, and settled by a caller who may write', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', ORDER);
  const id = await ns.trigger('order');
  await ns.work(UNANSWERED);
  const workId = (await ended(ns, id)).unsettled?.[0]?.work_id ?? 'none';
  const work = card(page, 'Unsettled work');
  await open(`runs/${id}`, { role: 'viewer' });
  await expect(work).toContainText(workId);
  await expect(button(page, 'Settle')).toHaveCount(0);

  await open(`runs/${id}`);
  await button(page, 'Retry').click();
  await page.getByLabel('Only undo').check();
  await page.getByLabel('Resend work in doubt').check();
  await confirm(page, 'Retry');
  expect((await ns.run(await ns.work(UNANSWERED))).work_id).toBe(workId);
  await button(work, 'Settle').click();
  await page.getByLabel('it had its effect').check();
  await page.getByLabel('Output (optional)').fill('{"payment": 7}');
  await expectAccessible(page);
  await confirm(page, 'Settle');
  await expect(rows(work)).toHaveText(/the undo of step charge.*Undo owed/);
  await button(work, 'Settle').click();
  await page.getByLabel('it had its effect').check();
  await confirm(page, 'Settle');
  await expect(work).toBeHidden();
});

test('a webhook in doubt shows the id that was sent, and settling it names what was undone @long', async ({
  page,
  ns,
  open,
}) => {
  let seenId = 'none';
  const receiver = createServer((request) => {
    seenId = String(request.headers['webhook-id']);
    request.socket.destroy();
  });
  await once(receiver.listen(0, '127.0.0.1'), 'listening');
  try {
    const url = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/ship`;
    await ns.putWorkflow('order', { ...ORDER, ship: { needs: ['charge'], target: { http: { url } } } });
    const id = await ns.trigger('order');
    await ns.work();
    await ns.work();
    await open(`runs/${id}`);
  } finally {
    receiver.close();
  }
  await expect(card(page, 'Steps').getByRole('button', { name: /^charge Undone/ })).toBeVisible();
  await expect(card(page, 'Step ship')).toContainText('In doubt');
  await expect(card(page, 'Unsettled work')).toContainText(seenId);
  await button(page, 'Settle').click();
  await page.getByLabel('it had its effect').check();
  await confirm(page, 'Settle');
  await expect(card(page, 'Unsettled work')).toBeHidden();
  await expect(page.getByRole('status')).toContainText(/were undone: .*charge/);
});

test('the retry of a success with a step in doubt resends only that step', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', { ship: { target: QUEUE }, mail: { needs: ['ship'], target: QUEUE, optional: true } });
  const id = await ns.trigger('order');
  await ns.work();
  await ns.work(UNANSWERED);
  await open(`runs/${id}`);
  await button(page, 'Retry').click();
  await confirm(page, 'Retry');
  expect((await ns.run(await ns.work())).workflow?.step).toBe('mail');
});

test('a job in doubt is marked in lists, says why it is not replayed, and is settled', async ({ page, ns, open }) => {
  await ns.put('job', { delivery: 'at_most_once' });
  await ns.trigger('job');
  const id = await ns.work(UNANSWERED);
  await open('runs');
  await expect(page.getByRole('row', { name: id })).toContainText('In doubt');
  await open('queues/jobs?tab=dead_letters');
  await expect(rows(card(page, 'Dead letters'))).toContainText('In doubt');
  await button(page, 'Replay all').click();
  await expect(page.getByRole('dialog')).toContainText('at_most_once');
  await expect(button(page.getByRole('dialog'), 'Replay')).toBeDisabled();
  await open(`runs/${id}`);
  await button(page, 'Settle').click();
  await page.getByLabel('it had no effect').check();
  await refuseNext(page, '/settle');
  await expectRefused(page, 'Settle');
  await button(page, 'Settle').click();
  await page.getByLabel('it had its effect').check();
  await confirm(page, 'Settle');
  await expect(page.getByText('Settled as made')).toBeVisible();
});

test('a fan-out retries only its failed parts @long', async ({ page, ns, open }) => {
  await ns.put('sweep', { shards: 2 });
  const id = await ns.trigger('sweep');
  await ns.work();
  await ns.work(FAILURE);
  await open(`runs/${id}`);
  await button(page, 'Retry').click();
  const dialog = page.getByRole('dialog');
  await expect(rows(dialog).filter({ hasText: 'Keep' })).toHaveCount(1);
  await dialog.getByLabel('Only the failed parts').uncheck();
  await expect(dialog).toContainText('Every part runs again');
  await dialog.getByLabel('Only the failed parts').check();
  await confirm(page, 'Retry');
  await ns.work();
  expect((await ended(ns, (await ns.run(id)).retried_as ?? '')).state).toBe('succeeded');
});

test('a retry of all matches repeats only the failed parts of a fan-out @long', async ({ page, ns, open }) => {
  await ns.put('sweep', { shards: 2 });
  const id = await ns.trigger('sweep');
  await ns.work();
  await ns.work(FAILURE);
  await ended(ns, id);
  await open('runs?task=sweep');
  await button(page, 'Retry all matches').click();
  await confirm(page, 'Retry');
  await ns.work();
  expect((await ended(ns, (await ns.run(id)).retried_as ?? '')).state).toBe('succeeded');
});

test('a retry of all matches only finishes the undos of a cancelled order @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', { ...ORDER, ship: { needs: ['charge'], signal: {} } });
  const id = await ns.trigger('order');
  await ns.work();
  await ns.send('POST', `runs/${id}/cancel`);
  await ns.work(FAILURE);
  await open('runs?task=order');
  await expect(page.getByRole('row', { name: id })).toContainText('Undo owed');
  await button(page, 'Retry all matches').click();
  await confirm(page, 'Retry');
  expect((await ns.run(await ns.work())).workflow).toMatchObject({ step: 'charge', undo: true });
});

test('an approval shows that its run has failed elsewhere @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', { stock: { target: QUEUE }, approve: { signal: {} } });
  await ns.fail('order', HOSTILE);
  await open('approvals');
  await expect(page.getByText('The run will fail')).toContainText(SHOWN);
});
