import { spawnSync } from 'node:child_process';

import type { Locator, Page } from '@playwright/test';

import { parseJson, toJson } from '../src/format/json';
import { merge } from '../src/format/merge';
import { fromYaml, toYaml } from '../src/format/yaml';
import { BINARY, ENVIRONMENT } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, replaceText, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';
import { QUEUE, type Namespace } from './support/namespace';

// CodeMirror renders only the lines near the window, and tests read all of them.
test.use({ viewport: { width: 1280, height: 1600 } });

const editor = (page: Page): Locator => page.getByLabel('Definition as YAML or JSON');
const field = (page: Page, name: string): Locator =>
  page.getByRole('textbox', { name, exact: true }).or(page.getByRole('combobox', { name, exact: true }));

async function save(page: Page, version: number): Promise<void> {
  await button(page, 'Save').click();
  await expect(page.getByRole('status')).toContainText(`Saved version ${version}.`);
  await expect(card(page, 'Summary')).toContainText(`${version}, written`);
}

/** Returns an answer of the API as the node wrote it. */
async function read({ cluster, name }: Namespace, path: string): Promise<string> {
  const headers = { Authorization: `Bearer ${cluster.tokens.admin}` };
  return (await fetch(`${cluster.url()}/v1/namespaces/${name}/${path}`, { headers })).text();
}

/** Returns whether `campanile apply` accepts a text. */
function apply({ cluster, name }: Namespace, input: string): boolean {
  const env = { ...ENVIRONMENT, CAMPANILE_ENDPOINT: cluster.url(), CAMPANILE_TOKEN: cluster.tokens.admin };
  return spawnSync(BINARY, ['apply', '-f', '-', '--namespace', name], { input, env, timeout: 30_000 }).status === 0;
}

/** Answers every question of the browser with yes, and returns a list that collects their types. */
function acceptDialogs(page: Page): string[] {
  const asked: string[] = [];
  page.removeAllListeners('dialog');
  page.on('dialog', (dialog) => (asked.push(dialog.type()), dialog.accept()));
  return asked;
}

test('values that are not touched stay exactly as they were', async ({ page, ns, open }) => {
  const numbers = '"b":2.0,"10":19.90,"2":[0.10000000000000000001,18446744073709551617,1E+2,-0]';
  const payload = `{${numbers},"caf\\u00e9":"a\\/b","__proto__":{"no":"no","zip":"01234"},"text":"one\\ntwo\\n"}`;
  const http = '{"url":"http://127.0.0.1:9/hook","headers":{"Authorization":"Bearer secret"}}';
  const definition = (more: string): string => `{"target":{"http":${http}},"payload":${payload},${more}}`;
  await ns.send('PUT', 'tasks/order', definition('"priority":1,"retry":{"max_attempts":4}'));
  await open('tasks/order?tab=definition');
  await expect(editor(page)).toContainText('19.90');
  await replaceText(editor(page), (await editor(page).innerText()).replace('priority: 1', 'priority: 2'));
  await expect(card(page, 'Changes').locator('del, ins')).toHaveText(['− 1', '+ 2']);
  await save(page, 2);
  await field(page, 'Attempts').fill('7');
  await save(page, 3);
  expect(await read(ns, 'tasks/order')).toContain(`"payload":${payload}`);
  // Only a write can tell that the secret is the same.
  const written = await ns.send('PUT', 'tasks/order', definition('"priority":2,"retry":{"max_attempts":7}'));
  expect(written).toMatchObject({ change: 'unchanged' });

  await ns.send('PUT', 'tasks/job', `{"target":${JSON.stringify(QUEUE)},"payload":{${numbers},"size":"s"}}`);
  await open('tasks/job');
  await button(page, 'Trigger').click();
  await page.getByLabel('Payload').fill((await page.getByLabel('Payload').inputValue()).replace('"s"', '"m"'));
  await confirm(page, 'Trigger');
  await expect(card(page, 'Input')).toContainText(/"b": 2\.0,\s+"10": 19\.90,\s+"2"/);
  expect(await read(ns, `runs/${page.url().split('/').at(-1)}`)).toContain(`{${numbers},"size":"m"}`);
});

test('the console reads a text as apply does', async ({ ns }) => {
  const accepted = [
    '[~, Null, True, FALSE, 2.0, 19.90, +1, -.5, 5., 1E+2, 1.e3, -0, 0xff, 0o17, 18446744073709551617]',
    '[02:30, 2026-12-01, 5m, 1.2.3, e, 1e, ., 0x, -0x1, 0b1, y, _1, 1_0.5, nO, "no", !!str 027]',
    '{2: a, 1.0: b, on: c, ~: d, 027: e, "<<": f, g}',
    '{a: &a {x: 1, y: 1}, b: &b {y: 2, z: 2}, c: {w: 3, <<: [*a, *b], x: 3}, d: [a: 1]}',
    '\n  a: |\n    one\n     two\n  b: >-\n    one\n    two\n\n    three\n  c: one\n    two # three\n  d:\n---\n',
    '"\\x41\\u00e9\\U0001F600\\/\\_"\nx-anchors: 1\n$schema: a.json',
  ];
  const refused = [
    ...['01234', '00.5', '.inf', '-.INF', '.nan', 'no', 'On', '1_000', '1e400', `0x${'f'.repeat(33)}`, '"\\ud800"'],
    ...['!a.ok', '! a', '!!int 1', '!!set {a}', '{{ a }}', '{[a]: 1}', '{1: a, "1": b}', '{<<: 1}', '&a [*a]', '*/5'],
    ...['@daily', 'a ? b : c', '\n\ta: 1', '\n  \u00a0a: 1', 'a\0', '{&k a: 1, b: *k}', '1\npayload: 2', '1\nnope: 2'],
    ...['a\x01', '\ufeffa', 'a\n  : b'],
  ];
  const yaml = (payload: string): string => `name: same\ntarget: {queue: {name: jobs}}\npayload: ${payload}`;
  const json = (payload: string): string => `{"name":"same","target":{"queue":{"name":"jobs"}},"payload":${payload}}`;
  const stored = async (): Promise<string> => /"payload":.*/.exec(await read(ns, 'tasks/same'))?.[0] ?? '';
  const put = async (text: string): Promise<unknown> => ns.send('PUT', 'tasks/same', toJson(fromYaml(text)));

  for (const text of [...accepted.map(yaml), json('{"2":2.0,"1":[]}')]) {
    expect(apply(ns, text), text).toBe(true);
    expect(await stored(), text).toContain(`"payload":${toJson(fromYaml(text).payload)}`);
  }
  for (const text of [...refused.map(yaml), ...['{"a":1,"a":2}', '[1,]', 'word'].map(json)]) {
    expect(apply(ns, text), text).toBe(false);
    await expect(put(text), text).rejects.toThrow();
  }

  const strings = ['', 'no', 'Y', '027', '1e3', 'a: b', 'a #b', '- a', ' a', 'a\n', 'a\n\n b', ' a\nb', 'a\n\n', '<<'];
  const hidden = [HOSTILE, '\0\t\r\x7f\x85\u00a0\u2028\ufeff\u{e0001}', '---\n...\n# a', 'k'.repeat(2000)];
  const payload = JSON.stringify([...strings, ...hidden].map((text) => ({ [text]: [text, { a: text }] })));
  const written = toYaml(parseJson(json(payload)) as object);
  expect(toJson(fromYaml(written))).toBe(json(payload));
  expect(apply(ns, written)).toBe(true);
  expect((await ns.task('same')).payload).toEqual(JSON.parse(payload));
});

test('the editor refuses what apply refuses, and takes a definition file @long', async ({ page, ns, open }) => {
  await ns.put('report', { labels: { 'campanile/set': 'billing' } });
  await open('new-task');
  await field(page, 'Name').fill('copy');
  for (const [text, error] of [
    ['payload: {zip: 01234}', 'line 2, column 16: 01234 is ambiguous'],
    ['payload: {max: .inf}', 'JSON cannot represent'],
    ['kind: queue', 'only a task'],
    ['name: other', 'this task is named copy'],
    ['namespace: other', 'cannot choose the namespace'],
  ] as const) {
    await replaceText(editor(page), `target: {queue: {name: jobs}}\n${text}`);
    await expect(card(page, 'Next occurrences')).toContainText(error);
    await expect(button(page, 'Create')).toBeDisabled();
  }
  await replaceText(
    editor(page),
    JSON.stringify({ ...(await ns.task('report')), kind: 'task', name: 'copy', 'x-note': 1 }),
  );
  await button(page, 'Create').click();
  await expect(page).toHaveTitle('copy · Campanile');
  expect((await ns.task('copy')).labels ?? {}).toEqual({});
});

test('an edit outlasts tabs, links, a reload and the end of a sign-in @long', async ({ page, context, ns, open }) => {
  await ns.put('report');
  await open('tasks/report?tab=definition');
  const asked = acceptDialogs(page);
  await field(page, 'Queue').click();
  await field(page, 'Queue').fill('mine');
  const expectKept = (): Promise<void> => expect(editor(page)).toContainText('name: mine');

  await link(page, 'Versions').click();
  await link(page, 'unsaved changes').click();
  await expectKept();
  await page.getByLabel('Namespace').selectOption('default');
  await expect(page.getByRole('main')).toContainText(`to report in the namespace ${ns.name}`);
  await page.goBack();
  await expectKept();
  await page.reload();
  await expectKept();
  await context.clearCookies();
  await page.getByLabel('Token').fill(ns.cluster.tokens.admin);
  await button(page, 'Sign in').click();
  await expectKept();
  await save(page, 2);
  await page.reload();
  expect(asked).toEqual(['beforeunload']);

  await link(page.getByRole('navigation', { name: 'Main' }), 'Tasks').click();
  await link(page, 'New task').click();
  await field(page, 'Name').fill('half-done');
  await page.goBack();
  await link(page, 'unsaved changes').click();
  await expect(field(page, 'Name')).toHaveValue('half-done');
  await button(page, 'Sign out').click();
  await expect(page.getByLabel('Token')).toBeVisible();
  expect(asked).toEqual(['beforeunload', 'confirm']);
  expect(await page.evaluate(() => JSON.stringify(sessionStorage))).not.toContain('half-done');
});

test('an edit outlasts a change or a deletion by someone else @long', async ({ page, ns, open }) => {
  await ns.put('report', { payload: { a: 1, b: 1 } });
  await open('tasks/report?tab=definition');
  await expect(editor(page)).toContainText('a: 1');
  await replaceText(editor(page), (await editor(page).innerText()).replace('a: 1', 'a: 2'));
  await link(page, 'Versions').click();
  await ns.put('report', { payload: { a: 1, b: HOSTILE }, priority: 5 });
  await link(page, 'Definition').click();
  await expect(card(page, 'Changed by someone else')).toContainText(SHOWN);
  await expectAccessible(page);
  await button(page, 'Merge with my changes').click();
  await save(page, 3);
  expect(await ns.task('report')).toMatchObject({ payload: { a: 2, b: HOSTILE }, priority: 5 });

  await field(page, 'Queue').fill('mine');
  await ns.send('DELETE', 'tasks/report');
  await button(page, 'Create').click();
  await expect(card(page, 'Summary')).toContainText('Queue mine');

  // The new task has the version that the edit started from.
  await field(page, 'Queue').fill('again');
  await ns.send('DELETE', 'tasks/report');
  await ns.put('report', { payload: 'theirs' });
  await expect(card(page, 'Changed by someone else')).toContainText('theirs');
  await button(page, 'Save').click();
  await expect(page.getByRole('status')).toContainText('nothing was saved');
  expect(await ns.task('report')).toMatchObject({ version: 1, payload: 'theirs' });
});

test('the form writes schedules, targets and retries into the text @long', async ({ page, ns, open }) => {
  await open('new-task');
  await field(page, 'Name').fill('report');
  await replaceText(editor(page), '# Keep me\npayload: 1.50 # And me\ntarget: {queue: {name: jobs, fair_key: a}}');
  const preview = card(page, 'Next occurrences');
  await field(page, 'Runs').selectOption('At an interval');
  await field(page, 'Every').fill('90m');
  await expect(preview).toContainText('every 1 hour and 30 minutes');
  await field(page, 'Runs').selectOption('Once');
  await page.getByLabel('At (local time)').fill('2040-05-04T12:30');
  await expect(preview).toContainText('2040-05-04 12:30:00 Asia/Tokyo');
  await field(page, 'Runs').selectOption('Monthly');
  await field(page, 'Day of the month').selectOption('15');
  await expect(editor(page)).toContainText('cron: 0 9 15 * *');
  await field(page, 'Runs').selectOption('By cron');
  await field(page, 'Cron expression').fill('30 6 * * 0-2');
  await field(page, 'Runs').selectOption('Daily or weekly');
  await page.getByLabel('At', { exact: true }).fill('17:45');
  for (const day of ['Wed', 'Thu', 'Fri']) await page.getByLabel(day, { exact: true }).check();
  await page.getByLabel('Sun', { exact: true }).uncheck();
  await field(page, 'Time zone').fill('America/New_York');
  await expect(preview).toContainText(/at 17:45 on Monday to Friday.* 17:45:00 America\/New_York/s);

  await field(page, 'Target').selectOption('Webhook');
  await field(page, 'Method').selectOption('PUT');
  await field(page, 'URL').fill('http://127.0.0.1:9/a');
  await field(page, 'Target').selectOption('Command');
  await field(page, 'Program, with its path').pressSequentially('/bin/echo');
  for (const [index, text] of ['gone', `${HOSTILE}\nno`].entries()) {
    await button(page, 'Add an argument').click();
    await field(page, `Argument ${index + 1}`).fill(text);
  }
  await button(page, 'Remove argument 1').click();
  await expectAccessible(page);
  await field(page, 'Target').selectOption('Queue');
  await expect(editor(page)).toContainText('fair_key: a');
  await field(page, 'Target').selectOption('Webhook');
  await expect(editor(page)).toContainText(/method: PUT/);
  await field(page, 'Target').selectOption('Command');
  await field(page, 'Attempts').pressSequentially('10');
  await field(page, 'First retry after').pressSequentially('30s');
  await expect(editor(page)).toContainText(/# Keep me\s*payload: 1.50 # And me/);
  await button(page, 'Create').click();
  await expect(page).toHaveTitle('report · Campanile');
  expect(await ns.task('report')).toMatchObject({
    schedules: [{ cron: '45 17 * * mon-fri', time_zone: 'America/New_York' }],
    target: { exec: { argv: ['/bin/echo', `${HOSTILE}\nno`] } },
    retry: { max_attempts: 10, initial: '30s' },
  });

  // A command's default timeout is too long for a webhook.
  await link(page, 'Definition').click();
  await field(page, 'Target').selectOption('Webhook');
  await field(page, 'URL').fill('http://127.0.0.1:9/a');
  await save(page, 2);
  await replaceText(editor(page), 'target: [');
  await expect(field(page, 'Attempts')).toBeDisabled();
});

test('the editor completes fields and values from the schema @long', async ({ page, open }) => {
  await open('new-task');
  const options = page.getByRole('listbox', { name: 'Completions' }).getByRole('option');
  for (const [text, expected] of [
    ['overlap: buf', ['buffer_all', 'buffer_one']],
    ['schedules:\n  - cron: 0 9 * * *\n    e', ['except_in']],
    ['{"target": {"http": {"meth', ['method']],
    ['target:\n  workflow:\n    steps:\n      a: {sleep: 1s, nee', ['needs']],
    ['target:\n  queue:\n    name: jobs\n    ', ['fair_key', 'labels']],
  ] as const) {
    await replaceText(editor(page), text);
    await page.keyboard.press('Control+Space');
    await expect(options).toHaveText([...expected]);
  }
  await options.first().click();
  await page.keyboard.type('a');
  await expect(editor(page)).toContainText('fair_key: a');
  // The content security policy lets the editor's styles apply.
  await expect(editor(page)).toHaveCSS('white-space', 'break-spaces');
});

test('a workflow is drawn before it is saved, and for a viewer @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('flow', { first: { target: QUEUE } });
  await open('tasks/flow?tab=definition');
  const steps = card(page, 'Steps').getByRole('button');
  await expect(steps).toHaveText([/first\s+Queue/]);
  const workflow = (needs: string[]): string =>
    JSON.stringify({
      payload: HOSTILE,
      target: {
        workflow: {
          steps: { a: { sleep: '1s' }, constructor: { needs, signal: {} } },
          finally: { z: { target: QUEUE } },
        },
      },
    });
  await replaceText(editor(page), workflow([]));
  await expect(steps).toHaveText([/a\s+Sleep/, /constructor\s+Signal/, /z\s+Queue\s+finally/]);
  await replaceText(editor(page), workflow(['a']));
  await expect(card(page, 'Steps').locator('path')).toHaveCount(1);
  await expectAccessible(page);
  await save(page, 2);

  await open('tasks/flow?tab=definition', { role: 'viewer' });
  await expect(steps).toHaveCount(3);
  await expect(page.getByRole('group', { name: 'Definition as YAML' })).toContainText(SHOWN);
  await expect(page.getByRole('main').getByRole('textbox')).toHaveCount(0);
});

test('a task shows its whole target, its set, and a first version without removals @long', async ({
  page,
  ns,
  open,
}) => {
  const url = 'http://127.0.0.1:9/hooks/invoices/monthly';
  await ns.put('invoices', { labels: { 'campanile/set': '<b>billing</b>' }, target: { http: { url } } });
  await open('tasks/invoices?tab=definition');
  await expect(page.getByRole('main')).toContainText('belongs to the set <b>billing</b>. The next campanile apply');
  const target = card(page, 'Summary').getByText(`POST ${url}`);
  expect(await target.evaluate((text) => [text.getClientRects().length, text.scrollWidth - text.clientWidth])).toEqual([
    1, 0,
  ]);
  await link(page, 'Versions').click();
  await expect(card(page, 'Version 1')).toContainText(url);
  await expect(card(page, 'Version 1').locator('del')).toHaveCount(0);
});

test('a merge keeps the changes of both sides within lists', () => {
  const daily = { cron: '0 9 * * *', time_zone: 'UTC' };
  const later = { ...daily, cron: '0 10 * * *' };
  const other = { cron: '0 5 * * *', time_zone: 'UTC' };
  const rule = { except_in: 'holidays' };
  for (const [base, mine, theirs, merged] of [
    [[daily], [later], [{ ...daily, ...rule }], [{ ...later, ...rule }]],
    [[daily], [later], [other, { ...daily, ...rule }], [other, { ...later, ...rule }]],
    [[other, daily], [other, later], [daily], [later]],
    [
      [daily, other],
      [other, daily],
      [{ ...daily, ...rule }, other],
      [other, { ...daily, ...rule }],
    ],
    [[daily], [later], [other], [later]],
    [[daily], [later], [], [later]],
    [undefined, [daily], [daily, other], [daily, other]],
    [
      [0, 0, 0],
      [1, 0, 0],
      [0, 0, 2],
      [1, 0, 2],
    ],
    ['a', ['a', 'b'], ['a', 'c'], ['a', 'b', 'c']],
  ]) {
    expect(merge(base, mine, theirs), JSON.stringify({ base, mine, theirs })).toEqual(merged);
  }
});

test('a schedule keeps its zone and calendars through other kinds and a merge', async ({ page, ns, open }) => {
  await ns.send('PUT', 'calendars/holidays', { dates: ['12-25'] });
  await ns.send('PUT', 'calendars/workdays', { weekdays: ['mon-fri'] });
  const schedule = { cron: '30 6 * * mon,tue', time_zone: 'Europe/Berlin', except_in: 'holidays' };
  const breaker = { after: 5, probe: '1m', key: 'reports' };
  await ns.put('report', { schedules: [schedule], breaker });
  await open('tasks/report?tab=definition');
  for (const kind of ['Once', 'When triggered', 'At an interval', 'Monthly', 'Once', 'By cron', 'Daily or weekly']) {
    await field(page, 'Runs').selectOption(kind);
  }
  await page.getByLabel('At', { exact: true }).fill('07:45');
  await ns.put('report', { schedules: [{ ...schedule, only_in: 'workdays' }], breaker });
  await button(page, 'Merge with my changes').click();
  await save(page, 3);
  expect(await ns.task('report')).toMatchObject({
    schedules: [{ ...schedule, cron: '45 7 * * mon,tue', only_in: 'workdays' }],
    breaker,
  });
});

test('a narrow editor shows the error of a name or a field at once', async ({ page, open }) => {
  await page.setViewportSize({ width: 390, height: 700 });
  await open('new-task');
  await field(page, 'Name').fill('daily report');
  await expect(card(page, 'Definition').getByText('is not a valid name')).toBeInViewport();
  await expect(button(page, 'Create')).toBeDisabled();
  await field(page, 'Name').fill('report');
  await field(page, 'Attempts').fill('many');
  await expect(card(page, 'Definition').getByText('retry.max_attempts')).toBeInViewport();
  await expectAccessible(page);
});
