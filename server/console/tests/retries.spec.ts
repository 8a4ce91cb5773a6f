// A retry or a replay sends what its dialog shows.
import { delayNext, loseNext, recordWrites, refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';
import { QUEUE } from './support/namespace';
import { expectRefused } from './support/refusals';

test('a retry sends the payload that it shows, once, although its answer is lost', async ({ page, ns, open }) => {
  await ns.put('pay', { payload: { amount: 10 } });
  const id = await ns.fail('pay', 'no bank');
  await ns.put('pay', { payload: { amount: 99 } });
  const dialog = page.getByRole('dialog');
  const payload = dialog.getByLabel('Payload');
  await open(`runs/${id}`);
  await button(page, 'Retry').click();
  await refuseNext(page, '/retry');
  await expectRefused(page, 'Retry');

  await button(page, 'Retry').click();
  const shown = await payload.inputValue();
  expect(JSON.parse(shown)).toEqual({ amount: 10 });
  for (const [text, error] of Object.entries({ '': 'cannot be removed', '{': 'not JSON', null: 'cannot be removed' })) {
    await payload.fill(text);
    await expect(dialog.getByRole('alert')).toContainText(error);
    await expect(button(dialog, 'Retry')).toBeDisabled();
  }
  await payload.fill(shown);
  await loseNext(page, '/retry');
  await button(dialog, 'Retry').click();
  await expect(dialog.getByRole('alert')).toContainText('The outcome is unknown');
  await expect(dialog).toContainText('already been retried as');
  await expect(button(dialog, 'Retry')).toBeDisabled();
  expect(await ns.run(await ns.work())).toMatchObject({ retry_of: id, payload: { amount: 10 } });
});

test('a dead letter without a payload gets none, although its task has one now', async ({ page, ns, open }) => {
  await ns.put('pay');
  const id = await ns.fail('pay', 'no bank');
  await ns.put('pay', { payload: { amount: 99 } });
  await open('queues/jobs?tab=dead_letters');
  await button(page, 'Edit and replay').click();
  await expect(page.getByLabel('Payload')).toBeEmpty();
  await confirm(page, 'Replay');
  const { runs } = await ns.send<Schemas['Claimed']>('POST', 'claims', { worker: 'w', queues: ['jobs'], wait: '30s' });
  expect(runs.map(({ run }) => run)).toEqual([(await ns.run(id)).retried_as]);
  expect(runs[0]?.payload ?? null).toBeNull();
});

test('the plan says that a step has succeeded, and a changed plan is not sent', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', { transfer: { target: QUEUE } });
  await ns.trigger('order');
  const id = (await ns.run(await ns.work())).workflow?.run;
  const dialog = page.getByRole('dialog');
  await open(`runs/${id}`);
  await button(page, 'Retry from this step').click();
  await expect(rows(dialog)).toContainText('it succeeded, and is repeated');
  await dialog.getByLabel('Use the latest version').check();
  await expect(button(dialog, 'Retry')).toBeEnabled();

  // The workflow changes after the click, so that no poll can bring the new plan first.
  const steps = { transfer: { target: QUEUE }, notify: { needs: ['transfer'], target: QUEUE } };
  let change: Promise<void> | undefined;
  await page.route('**/retry-plan', async (route) => {
    if (await button(dialog, 'Retry').getAttribute('aria-disabled')) await (change ??= ns.putWorkflow('order', steps));
    await route.fallback();
  });
  await button(dialog, 'Retry').click();
  await expect(dialog.getByRole('alert')).toContainText('The plan has changed');
  await expect(rows(dialog)).toHaveText([/transfer/, /notify/]);
  await page.unrouteAll({ behavior: 'wait' });

  // The answer does not take the user from the page that they have opened meanwhile.
  const retries = recordWrites(page, '/retry');
  const answer = await delayNext(page, '/retry');
  await button(dialog, 'Retry').click();
  await expect.poll(() => retries.length).toBe(1);
  await button(dialog, 'Close').click();
  await link(page, 'Queues').click();
  await expect(card(page, 'Queues')).toBeVisible();
  answer();
  await expect(page.getByRole('status')).toContainText(/Started run r\d+/);
  expect(page.url()).toMatch(/queues$/);
});

test('a retry that would cancel another run is refused', async ({ page, ns, open }) => {
  await ns.put('deploy', { overlap: 'cancel_other' });
  const failed = await ns.fail('deploy', 'no host');
  const other = await ns.trigger('deploy');
  const dialog = page.getByRole('dialog');
  await open(`runs/${failed}`);
  await button(page, 'Retry').click();
  await expect(dialog).toContainText(/would be refused.*cancel/);
  await expect(button(dialog, 'Retry')).toBeDisabled();

  await open('queues/jobs?tab=dead_letters');
  await button(page, 'Edit and replay').click();
  await expectRefused(page, 'Replay', 'cancel');
  expect((await ns.run(other)).state).toBe('pending');
});

test.describe('on a phone', () => {
  test.use({ viewport: { width: 390, height: 844 } });

  test('a dead letter is replayed with a corrected payload', async ({ page, ns, open }) => {
    await ns.put('mail', { concurrency: { key: '{{ payload.to }}', limit: 1 } });
    await ns.send('POST', 'tasks/mail/trigger', '{"payload": {"to": "ann@", "order": 12345678901234567891}}');
    const id = await ns.work({ result: 'fail', error: 'the mail server says that this is not a valid address' });
    const dialog = page.getByRole('dialog');
    const payload = dialog.getByLabel('Payload');
    await open('queues/jobs?tab=dead_letters');
    await button(page, 'Edit and replay').click();
    const corrected = (await payload.inputValue()).replace('ann@', 'ann@example.org');
    await payload.fill('{}');
    await expect(dialog).toContainText('would be refused');
    await expect(button(dialog, 'Replay')).toBeDisabled();
    await expectAccessible(page);
    await payload.fill(corrected);
    await confirm(page, 'Replay');
    await expect(page.getByText('No dead letters')).toBeVisible();
    await open(`runs/${(await ns.run(id)).retried_as}`);
    await expect(card(page, 'Input')).toContainText('"to": "ann@example.org", "order": 12345678901234567891');
  });

  test("the plan's advice names the controls, which fit the screen", async ({ page, ns, open }) => {
    await ns.putWorkflow('order', {
      'draft-the-invoice-for-the-customer': { target: QUEUE, with: { note: 'payload.note' } },
      approve: { needs: ['draft-the-invoice-for-the-customer'], signal: {} },
    });
    const { run } = await ns.send<Schemas['Triggered']>('POST', 'tasks/order/trigger', { payload: { note: 1 } });
    await ns.work();
    const dialog = page.getByRole('dialog');
    await open(`runs/${run}`);
    await button(page, 'Reject').click();
    await confirm(page, 'Reject');
    await button(page, 'Retry').click();
    await dialog.getByLabel('Payload').fill('{"note": 2}');
    await expect(dialog.getByRole('status')).toContainText(/choose “Run again” for .* or “Keep result”/);
    await expect(dialog.locator('code')).toHaveCount(0);
    expect(await dialog.evaluate(({ scrollWidth, clientWidth }) => scrollWidth - clientWidth)).toBe(0);
  });
});
