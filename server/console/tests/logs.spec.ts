// The log of a run that a real worker or agent carries out.
import { spawn, type ChildProcess } from 'node:child_process';
import { writeFileSync } from 'node:fs';

import { BINARY, ENVIRONMENT, stop } from './support/cluster';
import { card, expect, expectAccessible, link, rows, test as base } from './support/fixtures';

const SDK = new URL('../../../sdk/typescript/dist/index.js', import.meta.url);

/** Logs a line, reports its progress, and logs another once the file of its payload exists. */
const WORKER = `
  import { existsSync } from 'node:fs';
  import { setTimeout } from 'node:timers/promises';
  import { App } from '${SDK}';

  const app = new App(undefined, { name: 'shop', queue: 'jobs' });
  app.task('export', async (file, job) => {
    job.log('exported', 40, 'rows');
    job.setProgress(0.4, { page: 2 });
    while (!existsSync(file)) await setTimeout(100);
    job.log('all done');
  });
  await app.worker().run();
`;

const test = base.extend<{ start: (program: string, args: string[]) => void }>({
  /** Starts a client of the test's namespace, and stops it after the test. */
  start: async ({ cluster, ns }, use) => {
    const env = {
      ...ENVIRONMENT,
      CAMPANILE_ENDPOINT: cluster.url(2),
      CAMPANILE_NAMESPACE: ns.name,
      CAMPANILE_TOKEN: cluster.tokens.admin,
    };
    let child: ChildProcess | undefined;
    await use((program, args) => (child = spawn(program, args, { env, stdio: 'ignore' })));
    await stop(child, 'SIGKILL');
  },
});

test("the log and the progress of an SDK's worker appear while it runs", async ({ page, cluster, ns, open, start }) => {
  const file = cluster.file('finish-export');
  await ns.put('export', { payload: file, timeout: '5m' });
  const id = await ns.trigger('export');
  start(process.execPath, ['--input-type=module', '--eval', WORKER]);
  await open('runs');
  await expect(rows(card(page, 'Runs'))).toContainText('40% done');
  await link(page, id).click();
  await expect(page.getByRole('log')).toHaveText('exported 40 rows');
  await expect(card(page, 'Summary')).toContainText(/Progress\s*40%/);
  await expect(card(page, 'Progress data')).toContainText('"page": 2');
  await expectAccessible(page);
  writeFileSync(file, '');
  await expect(page.getByRole('log')).toHaveText('exported 40 rows all done');
  await expect(rows(card(page, 'Attempts'))).toContainText('Succeeded');
});

test("the output of an agent's program appears while it runs", async ({ page, cluster, ns, open, start }) => {
  const file = cluster.file('finish-backup');
  const script = 'echo copying; until [ -e "$0" ]; do sleep 0.1; done; echo no space left >&2; exit 3';
  await ns.put('backup', { timeout: '5m' });
  start(BINARY, ['worker', 'run', '--name=machine-1', '--queue=jobs', '--', '/bin/sh', '-c', script, file]);
  await open(`runs/${await ns.trigger('backup')}`);
  await expect(page.getByRole('log')).toHaveText('copying');
  writeFileSync(file, '');
  await expect(page.getByRole('log')).toHaveText('copying no space left');
  await expect(rows(card(page, 'Attempts'))).toContainText(/Failed\s*machine-1/);
});
