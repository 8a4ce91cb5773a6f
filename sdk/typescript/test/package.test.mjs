// Installs the tarball outside the checkout, and runs the guide's examples with it.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

import { Client } from 'campanile';

import { BINARY, freePort, startNode, stopProcess, waitFor } from './support/node.mjs';
import { seededKey } from './support/seed.mjs';

const SDK = fileURLToPath(new URL('..', import.meta.url));
const pages = ['guide/typescript.md', 'reference/sdks.md'];
const guide = pages.map((page) => readFileSync(join(SDK, '../../docs', page), 'utf8')).join('');
const examples = [...guide.matchAll(/^```[jt]s\n(.*?)^```/gms)].map(([, code]) => code);
assert.equal(examples.length, 13, 'every example of the guide needs a test');

const example = (text) => examples.find((code) => code.includes(text));

const node = await startNode();
after(node.stop);
const client = new Client(node.endpoint);
const project = join(node.directory, 'project');
const env = { ...process.env, CAMPANILE_ENDPOINT: node.endpoint };
const run = async (program, ...args) => (await promisify(execFile)(program, args, { cwd: project, env })).stdout;

mkdirSync(project);
writeFileSync(join(project, 'package.json'), '{"type": "module"}');
const tarball = (await run(join(SDK, 'scripts/package.sh'), '.')).trim();
await run('npm', 'install', '--offline', '--no-audit', '--no-fund', `./${tarball}`);
const installed = readdirSync(join(project, 'node_modules')).filter((name) => !name.startsWith('.'));
for (const name of ['express', 'pg', 'zod', '@types', '@opentelemetry'])
  symlinkSync(join(SDK, 'node_modules', name), join(project, 'node_modules', name));

function start(t, code, variables = {}) {
  writeFileSync(join(project, 'example.mjs'), code);
  const child = spawn(process.execPath, ['example.mjs'], {
    cwd: project,
    env: { ...env, ...variables },
    stdio: 'ignore',
  });
  t.after(() => stopProcess(child));
  return child;
}

async function outputOf(task) {
  const find = async () => (await client.listRuns(task, { state: 'succeeded' }).catch(() => undefined))?.items[0];
  return (await client.getRun((await waitFor(`a run of ${task}`, find)).id)).output;
}

test('the package has our licence', () => {
  assert.match(readFileSync(join(project, 'node_modules/campanile/LICENSE'), 'utf8'), /Apache License/);
});

test('the package has no dependencies, and its client loads no Node.js module', async () => {
  assert.deepEqual(installed, ['campanile']);
  const program = `import { registerHooks } from 'node:module';
    registerHooks({
      resolve(name, context, next) {
        if (name !== 'campanile/client' && !name.startsWith('.')) throw new Error(name);
        return next(name, context);
      },
    });
    const { Client } = await import('campanile/client');
    console.log((await new Client().getCluster()).nodes.length);`;
  assert.equal(await run(process.execPath, '--input-type=module', '-e', program), '1\n');
});

test("the guide's first example does its job, and exits on Ctrl-C", async (t) => {
  const code = examples[0].replaceAll('http://127.0.0.1:7701', node.endpoint);
  assert.deepEqual(code.match(/https?:[^']+/g), [node.endpoint]);
  const child = start(t, code);
  assert.deepEqual(await outputOf('welcome'), { sent: 'ann@example.org' });
  child.kill('SIGINT');
  assert.deepEqual(await once(child, 'exit'), [0, null]);
});

test("the guide's typed examples compile and work", async (t) => {
  const mistakes = `import { Client } from 'campanile';
    // @ts-expect-error
    await new Client().putTask('a', { queue: 'q', priority: 'high' });
    // @ts-expect-error
    (await new Client().getRun('r1')).stat;
    await new Client().putTask('a', await new Client().getTask('a'));`;
  const files = {
    'app.ts': example('enqueueMany'),
    'breaker.ts': example('Throttled'),
    'errors.ts': example('DeadRunError'),
    'worker.ts': example('saveCheckpoint'),
    'middleware.ts': example('aroundEnqueue'),
    'outbox.ts': example('OUTBOX_TABLE'),
    'schedules.ts': example('unschedule'),
    'erase.ts': example('.erase('),
    'function.ts': example('StepFailed'),
    'unit.ts': example('signals:'),
    'client.ts': example('paginate'),
    'mistakes.ts': mistakes,
  };
  for (const [name, code] of Object.entries(files)) writeFileSync(join(project, name), code);
  const flags = ['--strict', '--module', 'nodenext', '--target', 'es2022', '--types', 'node', '--skipLibCheck'];
  await run(join(SDK, 'node_modules/.bin/tsc'), ...flags, ...Object.keys(files)).catch(({ stdout }) =>
    assert.fail(stdout),
  );
  assert.equal(await run(process.execPath, 'app.js'), 'ann@example.org\nbob@example.org\n3\n');
  assert.equal(await run(process.execPath, 'client.js'), 'cancelled\nreport\n');
  for (const name of ['breaker.js', 'middleware.js']) assert.equal(await run(process.execPath, name), '');
  assert.equal(await run(process.execPath, 'unit.js'), 'On bells, approved by Ann\n');
  assert.equal(await run(process.execPath, 'schedules.js'), 'acme 0 9 * * mon\n');
  assert.equal(await run(process.execPath, 'erase.js'), 'erased 0 runs\n');
  await client.putTask('export', { queue: 'exports' });
  await client.trigger('export', { pages: 3 });
  start(t, readFileSync(join(project, 'worker.js')));
  assert.deepEqual(await outputOf('export'), { pages: 3 });
  start(t, readFileSync(join(project, 'function.js')));
  await waitFor('the sync', () => client.getTask('fulfil').catch(() => false));
  await client.trigger('fulfil', { id: 7, cents: 500 });
  assert.deepEqual(await outputOf('fulfil'), { parcel: 'P-7' });
});

test("the guide's Express example accepts a node's webhook, and rejects stale and unsigned ones", async (t) => {
  const key = seededKey('invoices');
  const port = await freePort();
  const secret = `whsec_${key.toString('base64')}`;
  const url = `http://127.0.0.1:${port}/invoices`;
  start(t, example('verifyWebhook'), { WEBHOOK_SECRET: secret, PORT: port });
  const unsigned = await waitFor('the receiver', () => fetch(url, { method: 'POST', body: '{}' }).catch(() => false));
  assert.equal(unsigned.status, 401);

  await client.putTask('invoice', { target: { http: { url, signing_secret: secret, capture: true } } });
  const { run: id } = await client.trigger('invoice', { customer: 'ü' });
  assert.deepEqual(await outputOf('invoice'), { invoiced: 'ü' });

  const timestamp = String(Math.floor(Date.now() / 1000));
  const headers = {
    'webhook-id': 'w1',
    'webhook-timestamp': timestamp,
    'webhook-signature': `v1,${createHmac('sha256', key).update(`w1.${timestamp}.{}`).digest('base64')}`,
    'campanile-run-id': id,
    'campanile-attempt': '1',
    'campanile-fencing-token': '1',
  };
  assert.equal((await fetch(url, { method: 'POST', headers, body: '{}' })).status, 409);
});

test('the benchmark finishes its jobs and prints a row for each cluster @long', async () => {
  const flags = ['--without-peer', '--loads=busy', '--jobs=200', '--rounds=1'];
  const options = { env: { ...env, CAMPANILE_BINARY: BINARY } };
  const { stdout } = await promisify(execFile)(process.execPath, [join(SDK, 'bench.mjs'), ...flags], options);
  assert.match(stdout, /^Campanile, one node +\d+ .*\nCampanile, three nodes +\d+ /m);
});
