import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';
import type { Namespace } from './support/namespace';

const URL_PARTS = ' a/b?c#d%2F+é';

/** Claims a function, stores steps, and ends the attempt. */
async function advance(
  ns: Namespace,
  steps: Omit<Schemas['StepReport'], 'key'>[],
  outcome: Partial<Schemas['CompleteRun']> = { result: 'release' },
): Promise<void> {
  const worker = 'worker-1';
  const claim = { worker, queues: ['jobs'], max: 1, wait: '30s', durable: true };
  const [claimed] = (await ns.send<Schemas['Claimed']>('POST', 'claims', claim)).runs;
  const lease = { run: claimed?.run, token: claimed?.token };
  await ns.send('POST', 'heartbeats', { worker, runs: [lease] });
  for (let first = 0; first < steps.length; first += 250) {
    const batch = steps.slice(first, first + 250).map((step) => ({ ...step, key: `key-${step.step.slice(0, 9)}` }));
    const stored = await ns.send('POST', 'steps', { worker, runs: [{ ...lease, steps: batch }] });
    expect(stored).toMatchObject({ runs: [{ status: 200 }] });
  }
  await ns.send('POST', 'completions', { worker, runs: [{ ...lease, ...outcome }] });
}

test('a durable function shows its steps, and is answered, settled and retried', async ({ page, ns, open }) => {
  const dialog = page.getByRole('dialog');
  const steps = card(page, 'Steps');
  await ns.put('ship');
  await ns.put('fulfil', { durable: { calls: ['ship'] } });
  await open('tasks/fulfil?tab=definition');
  await expect(link(card(page, 'Summary'), 'ship')).toBeVisible();
  await page.getByLabel('Longest wait').fill('2h');
  await button(page, 'Save').click();
  await expect.poll(() => ns.task('fulfil')).toMatchObject({ version: 2, durable: { calls: ['ship'] } });

  const id = await ns.trigger('fulfil');
  await advance(ns, [
    { step: 'charge', output: { payment: 7 } },
    { step: 'discount', signal: { prompt: 'Half price?' } },
  ]);
  await link(page, 'Approvals').click();
  await button(card(page, `fulfil: discount · ${id}`), 'Reject').click();
  await confirm(page, 'Reject');
  await advance(ns, [
    { step: 'discount', error: 'rejected' },
    { step: HOSTILE + URL_PARTS, signal: { prompt: 'Ship it?' } },
  ]);
  await open(`runs/${id}`);
  await expect(steps.getByRole('button')).toHaveText([
    /run\s+charge\s+Succeeded/,
    /wait\s+discount\s+Handled/,
    /Awaiting signal/,
  ]);
  await expect(page.getByText('Waiting', { exact: true })).toBeVisible();
  await expectAccessible(page);
  await button(card(page, `Step ${SHOWN}${URL_PARTS}`), 'Approve').click();
  await confirm(page, 'Approve');

  await advance(ns, [{ step: 'parcel', task: 'ship' }]);
  const child = await ns.work({ output: 'P-12' });
  await steps.getByRole('button', { name: 'call parcel' }).click();
  await link(card(page, 'Step parcel'), child).click();
  await expect(link(page, `${id}, step parcel`)).toBeVisible();
  await expect(button(page, 'Retry')).toHaveCount(0);
  await link(page, `${id}, step parcel`).click();
  await expect(card(page, 'Step parcel')).toContainText(/key-parcel.*P-12/s);

  const doubts = ['mail', 'sms'].map((step) => ({ step, doubt: 'no answer' }));
  await advance(ns, doubts, { result: 'fail', error: 'no answer' });
  await button(rows(card(page, 'Unsettled work')).filter({ hasText: 'step mail' }), 'Settle').click();
  await page.getByLabel('it had its effect').check();
  await confirm(page, 'Settle');
  await expect(steps).toContainText(/mail\s+Succeeded.*sms\s+In doubt/s);

  await button(page, 'Retry').click();
  await dialog.getByLabel('Keep the results').uncheck();
  await expect(dialog).toContainText('every step runs again under a new key');
  await dialog.getByLabel('Keep the results').check();
  await expect(rows(dialog)).toHaveText([/Keep/, /Keep/, /Keep/, /Keep/, /mail\s*Keep/, /sms\s*Resend/]);
  await expect(dialog.getByRole('combobox')).toHaveCount(0);
  await confirm(page, 'Retry');

  // The sleep is on the second page of the step list.
  const lines = Array.from({ length: 1000 }, (_, index) => ({ step: `line ${index}` }));
  await advance(ns, [{ step: 'sms' }, ...lines, { step: 'rest', sleep: '1h' }]);
  await expect(card(page, 'Step rest')).toContainText('Sleeping');
  await expect(steps).toContainText(/1,005\s+succeeded.*charge\s+Succeeded\s+kept/s);
});
