import { once } from 'node:events';
import { connect, createServer, type AddressInfo } from 'node:net';

import type { Locator, Page } from '@playwright/test';

import { REFUSAL, refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import {
  button,
  card,
  confirm,
  expect,
  expectAccessible,
  link,
  replaceText,
  rows,
  test as base,
} from './support/fixtures';
import { HOSTILE, LONG, SHOWN } from './support/hostile';
import { QUEUE } from './support/namespace';

const SOURCE = { topic: 'shop/orders', type: 'order.placed', labels: { team: 'shop' } };

const test = base.extend<{ broker: string }>({
  /** The name of a broker that refuses connections, and that the source `orders` reads. */
  broker: async ({ cluster, ns }, use) => {
    // The client's end of a connection reserves a port on which nothing listens.
    const server = createServer();
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const client = connect({
      host: '127.0.0.1',
      port: (server.address() as AddressInfo).port,
      localAddress: '127.0.0.1',
    });
    await once(client, 'connect');
    const url = `mqtt://127.0.0.1:${client.localPort}`;
    await cluster.send('PUT', `brokers/${ns.name}`, { kind: 'mqtt', url, namespaces: [ns.name] });
    await ns.send('PUT', 'sources/orders', { ...SOURCE, broker: ns.name });
    await use(ns.name);
    await ns.send('DELETE', 'sources/orders');
    await cluster.send('DELETE', `brokers/${ns.name}`);
    client.end();
    server.close();
  },
});

function fact(page: Page, region: string, name: string): Locator {
  return card(page, region).locator(`dt:text-is("${name}") + dd`);
}

test('an event is sent, listed, and followed to its run', async ({ page, ns, open }) => {
  await ns.put('on-order', { triggers: [{ event: { type: 'order.*', if: 'event.data.total > 10' } }] });
  await open('events');
  await button(page, 'Send an event').click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Type').fill('order.placed');
  await dialog.getByLabel('Id').fill('order-17');
  await dialog.getByLabel('Data').fill('{');
  await button(dialog, 'Send').click();
  await expect(dialog.getByRole('alert')).toContainText('The data is not JSON');
  await expectAccessible(page);
  const large = JSON.stringify('x'.repeat(600_000));
  await dialog.getByLabel('Data').fill(large);
  await button(dialog, 'Send').click();
  await expect(dialog.getByRole('alert')).toContainText('The event was refused');
  await expect(dialog.getByLabel('Data')).toHaveValue(large);
  await dialog.getByLabel('Data').fill('{"total": 12345678901234567891}');
  await dialog.getByLabel('Type').fill('order.*');
  await button(dialog, 'Send').click();
  await expect(dialog.getByRole('alert')).toContainText(/The event was refused.*type/);
  await dialog.getByLabel('Type').fill('order.placed');
  await confirm(page, 'Send');
  await expect(page.getByRole('status')).toContainText('Sent the event.');

  await button(page, 'Send an event').click();
  await dialog.getByLabel('Type').fill('order.placed');
  await dialog.getByLabel('Id').fill('order-17');
  await button(dialog, 'Send').click();
  await expect(dialog.getByRole('alert')).toContainText('accepted before');
  await button(dialog, 'Close').click();

  const listed = rows(card(page, 'Recent events'));
  await ns.emit('stock.changed');
  await expect(listed).toHaveText([/stock.changed/, /order.placed.*\/console.*order-17/]);
  await button(page, 'order.placed').click();
  await expect(page.getByRole('group', { name: 'Data' })).toContainText('12345678901234567891');
  await ns.emit('stock.counted');
  await expect(fact(page, 'Inbox', 'Stored')).toHaveText('3');
  await expect(button(page, 'stock.counted')).toBeHidden();
  await page.getByRole('searchbox', { name: 'Type' }).fill('stock.*');
  await expect(listed).toHaveText([/stock.counted/, /stock.changed/]);

  await link(page, 'Tasks').click();
  await expect(rows(card(page, 'Tasks'))).toContainText('on order.* if event.data.total > 10');
  await link(page, 'on-order').click();
  await expect(rows(card(page, 'Occurrences'))).toContainText('Event order-17 of type order.placed from /console');
  await rows(card(page, 'Occurrences')).getByRole('link').click();
  await expect(card(page, 'Summary')).toContainText('Triggered by an event');
  await expect(fact(page, 'Event', 'id')).toHaveText('order-17');
});

test('an event lists each task that it matches, with its run or why it has none', async ({ page, ns, open }) => {
  const event = { type: 'order.placed' };
  await ns.put('all', { triggers: [{ event }] });
  await ns.put('large', { triggers: [{ event: { ...event, if: 'event.data.total > 10' } }] });
  await ns.put('later', { triggers: [{ event, delay: '1h' }] });
  await ns.put('wrong', { triggers: [{ event: { ...event, if: 'event.data.size > 10' } }] });
  await ns.emit('order.placed', { total: 5 });
  const run = await ns.work();
  await open('events');
  await button(page, 'order.placed').click();
  const match = (task: string) =>
    page
      .getByRole('list', { name: 'Matches' })
      .getByRole('listitem')
      .filter({ has: link(page, task) });
  await expect(match('large')).toContainText(/No run.*false/s);
  await expect(match('later')).toContainText(/Delayed\s*Due in/);
  await expect(match('wrong')).toContainText('raised an error');
  await expect(match('all')).toContainText('Succeeded');
  await link(match('all'), run).click();
  await expect(page.getByRole('heading', { name: `Run ${run}` })).toBeVisible();
});

test('a task says why events did not fire it, and an edit keeps its triggers @long', async ({ page, ns, open }) => {
  const triggers = [
    { event: { type: 'doc.edited', if: 'event.data.size > 0' }, debounce: { wait: '1h' } },
    { event: { type: 'order.placed', source: '/shop' }, delay: '30m', unless: { type: 'order.paid' } },
  ];
  await ns.put('react', { triggers, payload: 'first' });
  await ns.emit('doc.edited', { size: 1 }, { id: 'e1' });
  await ns.emit('doc.edited', { size: 2 }, { id: 'e2' });
  await ns.emit('doc.edited', {}, { id: 'e3' });
  await ns.emit('order.placed', {}, { id: 'e4' });
  await ns.emit('order.paid', {}, { id: 'e5' });
  await open('tasks/react');
  await expect(card(page, 'Summary').getByRole('link')).toHaveText([
    'on doc.edited if event.data.size > 0, debounced for 1h',
    'on order.placed from /shop, after 30m, unless order.paid follows',
  ]);
  await expect(card(page, 'Summary')).not.toContainText('when triggered');
  for (const entry of [
    /debounce key.*Event e1.*by event e2/s,
    /error.*Event e3.*no field "size"/s,
    /withdrew.*Event e4.*e5/s,
  ]) {
    await expect(rows(card(page, 'Occurrences')).filter({ hasText: entry })).toBeVisible();
  }

  await link(page, 'Definition').click();
  await expect(card(page, 'Next occurrences')).toContainText('on doc.edited');
  const editor = page.getByLabel('Definition as YAML or JSON');
  await replaceText(editor, (await editor.innerText()).replace('first', 'second'));
  await button(page, 'Save').click();
  await expect(page.getByRole('status')).toContainText('Saved version 2.');
  expect(await ns.task('react')).toMatchObject({ triggers, payload: 'second' });
});

test('a step shows the event that it waits for, and then its data @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('fulfil', { paid: { event: { type: 'order.paid' } }, ship: { needs: ['paid'], target: QUEUE } });
  await open(`runs/${await ns.trigger('fulfil')}?step=paid`);
  await expect(card(page, 'Step paid')).toContainText(/Awaiting event.*an event of type order.paid/s);
  await ns.emit('order.paid', { amount: 40 });
  await expect(page.getByRole('group', { name: 'Step output' })).toContainText('"amount": 40');
});

test('a failing source needs attention, and is paused and resumed', async ({ page, ns, broker, open }) => {
  await open();
  await expect(card(page, 'Needs attention')).toContainText(/refused/i);
  await link(page, 'Source orders').click();
  const source = card(page, 'Source orders');
  await expect(source).toContainText(/Failing.*refused/is);
  await expect(fact(page, 'Source orders', 'Node')).toHaveText(/^[123]$/);
  await refuseNext(page, '/sources/orders');
  await button(source, 'Pause').click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
  await button(source, 'Pause').click();
  await expect(source).toContainText('Paused');
  expect(await ns.send('GET', 'sources/orders')).toMatchObject({ ...SOURCE, paused: true });
  await button(source, 'Resume').click();
  await expect(source).toContainText('Failing');

  await ns.put('announce', { target: { publish: { broker, topic: 'news' } } });
  await open('tasks/announce');
  await expect(fact(page, 'Summary', 'Target')).toHaveText(`Topic news of ${broker}`);
});

test('editing a quota keeps those of events @long', async ({ page, cluster, ns, open }) => {
  const path = `namespaces/${ns.name}`;
  const quota = { events: 500, pending_events: 0, event_window: '6h' };
  const saved = async (): Promise<unknown> => (await cluster.send<Schemas['NamespaceView']>('GET', path)).quota;
  await cluster.send('PUT', path, { quota });
  await open('access');
  const row = rows(card(page, 'Namespaces and quotas')).filter({ hasText: ns.name });
  await expect(row).toContainText(/at most 500 stored\s*at most 0 pending\s*kept for 6h/);
  await button(row, 'Edit quotas').click();
  await page.getByLabel('Live runs').fill('9');
  await confirm(page, 'Save');
  expect(await saved()).toEqual({ ...quota, live_runs: 9 });
  await expect(row).toContainText('of 9');
  await button(row, 'Edit quotas').click();
  await page.getByLabel('Event window').clear();
  await page.getByLabel('Stored events').fill('700');
  await confirm(page, 'Save');
  expect(await saved()).toEqual({ events: 700, pending_events: 0, live_runs: 9 });
});

for (const [role, colorScheme, width] of [
  ['admin', 'light', 1280],
  ['viewer', 'dark', 375],
] as const) {
  test.describe(`as ${role}, in the ${colorScheme} theme, ${width} pixels wide`, () => {
    test.use({ viewport: { width, height: 700 }, colorScheme });

    test('hostile text in events stays text, and only the admin may act', async ({ page, ns, broker, open }) => {
      // The attributes of an event are limited to 4 KiB together, and its type to 256 bytes.
      const attribute = HOSTILE + LONG.slice(0, 1000);
      const type = `a.${HOSTILE}${LONG.slice(0, 150)}`.replaceAll(' ', '/');
      await ns.put('all', { triggers: [{ event: { type } }] });
      await ns.put('broken', { triggers: [{ event: { type: 'a.*', if: 'event.data[event.id] > 0' } }] });
      await ns.emit(type, { text: HOSTILE + LONG }, { id: attribute, source: attribute, subject: attribute });
      const run = await ns.work();
      await ns.send('PUT', 'secrets/key', { value: 'example-key' });
      await ns.send('PUT', 'hooks/github', { type, scheme: 'github', secret: 'key' });
      // Only a real broker delivers messages to reject, so they are added to the node's answer.
      await page.route('**/sources', async (route) => {
        const { items } = (await (await route.fetch()).json()) as Schemas['Page_SourceView'];
        const rejects = [
          { id: attribute, at: new Date().toISOString(), code: 'malformed_json', detail: HOSTILE + LONG },
        ];
        const partitions = [1000, 234].map((lag, id) => ({ id, lag, next: 1 }));
        const gaps = [{ at: new Date().toISOString(), messages: 7, detail: HOSTILE }];
        const faults = { rejected: 1, rejects, kept: 1, gap_count: 1, lost: 7, gaps, warning: HOSTILE };
        await route.fulfill({
          json: { items: items.map((source) => ({ ...source, ...faults, partitions })) },
        });
      });

      const main = page.getByRole('main');
      await open('', { role });
      for (const [path, text, closed] of [
        ['events', SHOWN + LONG, main.getByRole('button', { expanded: false })],
        ['events?tab=sources', SHOWN + LONG, page.getByText('Latest rejected messages')],
        ['events?tab=sources', '7 messages', page.getByText('Latest gaps')],
        ['events?tab=hooks', `/v1/namespaces/${ns.name}/hooks/github`],
        ['events?tab=brokers', broker],
        ['tasks', 'on a.<script>'],
        ['tasks/all', SHOWN],
        ['tasks/broken', 'raised an error'],
        [`runs/${run}`, SHOWN + LONG],
      ] as const) {
        await page.evaluate((hash) => (location.hash = hash), `/${ns.name}/${path}`);
        await closed?.click();
        await expect(main, path).toContainText(text);
        await expect(page.locator('main script, main img')).toHaveCount(0);
        expect(await main.textContent()).not.toContain('\u202e');
        await expectAccessible(page);
      }

      await open('events?tab=sources', { role });
      await expect(fact(page, 'Source orders', 'Lag')).toHaveText('1,234');
      await expect(fact(page, 'Source orders', 'Kept for a replay')).toHaveText('1');
      await expect(main.getByRole('button')).toHaveText(role === 'admin' ? ['Send an event', 'Pause'] : []);
      await page.unrouteAll({ behavior: 'ignoreErrors' });
    });
  });
}
