// Properties of every page: accessibility, the viewer's role, and hostile text.
import { expect, expectAccessible, test } from './support/fixtures';
import { HOSTILE, LONG, SHOWN } from './support/hostile';
import { QUEUE, type Namespace } from './support/namespace';

const NAME = `a/b.${'c'.repeat(190)}`;
const ACTIONS =
  /^(New|Trigger|Pause|Resume|Delete|Save|Create|Roll back|Cancel|Retry|Change|Approve|Reject|Replay|Purge|Drain|Make|Edit|Revoke|Silence|Settle)\b/;

/** Fills a namespace with hostile text, and returns each page with a text that it shows once it has loaded. */
async function fill(ns: Namespace): Promise<[string, string][]> {
  const definition = { labels: { team: '<b>x</b>' }, schedules: [{ cron: '0 3 1 1 *' }] };
  await ns.put(NAME, definition);
  await ns.put(NAME, { ...definition, payload: { [HOSTILE]: LONG } });
  await ns.trigger(NAME);
  const succeeded = await ns.work({ output: HOSTILE + LONG });
  const failed = await ns.fail(NAME, HOSTILE + LONG.slice(0, 400));
  await ns.send('PUT', `alerts/${encodeURIComponent(NAME)}`, {
    when: { consecutive_failures: 1 },
    match: { labels: definition.labels },
  });
  await ns.putWorkflow('flow', { first: { target: QUEUE }, constructor: { needs: ['first'], signal: {} } });
  const workflow = await ns.trigger('flow');
  await ns.work({ output: HOSTILE });
  const waiting = await ns.trigger(NAME);
  await ns.put('command', { target: { exec: { argv: ['/bin/echo', HOSTILE + LONG] } } });
  const command = await ns.trigger('command');
  const task = `tasks/${encodeURIComponent(NAME)}`;
  return [
    ['', SHOWN],
    ['tasks?search=a', 'team=<b>x</b>'],
    [task, 'Triggered.'],
    [`${task}?tab=runs`, SHOWN],
    [`${task}?tab=definition`, 'at 03:00'],
    [`${task}?tab=versions`, SHOWN],
    [`${task}?tab=versions&version=1`, 'schedules[0].cron'],
    [`${task}?tab=backfills`, 'No backfills'],
    ['runs', SHOWN],
    [`runs/${succeeded}`, SHOWN + LONG],
    [`runs/${failed}`, SHOWN],
    [`runs/${waiting}`, 'Pending'],
    [`runs/${command}`, SHOWN],
    [`runs/${workflow}?step=first`, SHOWN],
    [`runs/${workflow}?view=gantt`, 'Awaiting signal'],
    ['queues', 'worker-1'],
    ['queues/jobs', 'Longest wait'],
    ['queues/jobs?tab=dead_letters', SHOWN],
    ['queues/@http', 'No dead letters'],
    ['alerts', SHOWN],
    ['cluster', 'GiB'],
    ['access', ns.name],
    ['tasks/missing', 'there is no task'],
    ['%3Cb%3E', 'no such page'],
  ];
}

test('every page keeps hostile text as text, and is accessible in the light theme', async ({ page, ns, open }) => {
  test.slow();
  const pages = await fill(ns);
  await open();
  for (const [path, text] of [
    ...pages,
    ['access?tab=tokens', 'Permissions'],
    ['access?tab=audit', 'file:admin'],
    ['new-task', 'at 09:00'],
  ] as const) {
    await page.evaluate((hash) => (location.hash = hash), `/${ns.name}/${path}`);
    await expect(page.getByRole('main'), path).toContainText(text);
    await expect(page.locator('main script, main img, main b')).toHaveCount(0);
    expect(await page.getByRole('main').textContent()).not.toContain('\u202e');
    await expectAccessible(page);
  }
});

test.describe('on a phone, in the dark theme', () => {
  test.use({ viewport: { width: 375, height: 700 }, colorScheme: 'dark' });

  test('a viewer sees every page, and is offered no action @long', async ({ page, ns, open }) => {
    test.slow();
    const pages = await fill(ns);
    await open('', { role: 'viewer' });
    for (const [path, text] of [...pages, ['new-task', 'does not allow this page']] as const) {
      await page.evaluate((hash) => (location.hash = hash), `/${ns.name}/${path}`);
      await expect(page.getByRole('main'), path).toContainText(text);
      await expect(
        page.getByRole('button', { name: ACTIONS }).or(page.getByRole('link', { name: /^(New task|Tokens|Audit)$/ })),
        path,
      ).toHaveCount(0);
      await expectAccessible(page);
    }
  });
});

test('empty pages say how to begin @long', async ({ page, open }) => {
  for (const [path, text] of Object.entries({
    '': 'campanile task create',
    tasks: 'Create the first task',
    runs: 'No runs yet',
    queues: 'No queues yet',
    machines: 'campanile worker run',
    events: 'campanile event send',
    'events?tab=sources': 'campanile source put',
    'events?tab=hooks': 'campanile hook put',
    'events?tab=brokers': 'campanile broker put',
    alerts: 'campanile alert put',
    calendars: 'campanile calendar put',
  })) {
    await open(path);
    await expect(page.getByRole('main')).toContainText(text);
  }
  await expectAccessible(page);
});
