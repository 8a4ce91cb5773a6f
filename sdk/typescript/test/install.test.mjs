// Installs a fresh copy of the package's directory, and loads it in the ways that projects do.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, mkdirSync, renameSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

import { buildSync } from 'esbuild';

import { freePort, startNode } from './support/node.mjs';

const SDK = fileURLToPath(new URL('..', import.meta.url));
const node = await startNode();
after(node.stop);

const copy = join(node.directory, 'sdk');
const project = join(node.directory, 'project');
const env = { ...process.env, CAMPANILE_ENDPOINT: node.endpoint };
async function run(program, ...args) {
  const result = promisify(execFile)(program, args, { cwd: project, env });
  return (await result.catch(({ message, stdout }) => assert.fail(message + stdout))).stdout;
}
const tool = (name, ...args) => run(join(SDK, 'node_modules/.bin', name), ...args);
const write = (name, text) => writeFileSync(join(project, name), text);

cpSync(SDK, copy, { recursive: true, filter: (path) => !['node_modules', 'dist'].includes(basename(path)) });
mkdirSync(project);
write('package.json', '{}');
await run('npm', 'install', '--omit=dev', '--no-audit', '--no-fund', copy);

/** Defines `double`, which takes a job through a worker. It is valid JavaScript and TypeScript. */
const program = (name) => `
  async function double() {
    const client = new Client();
    await client.putTask('${name}', { queue: '${name}' });
    const { run } = await client.trigger('${name}', { n: 21 });
    const worker = new Worker(undefined, { queues: ['${name}'] });
    await worker.task('${name}', (job) => (worker.drain(), Object(job.payload).n * 2)).run();
    return (await client.getRun(run)).output;
  }`;
const printing = (name) => `import { Worker } from 'campanile';
  import { Client } from 'campanile/client';
  ${program(name)}
  double().then(console.log);`;

test('the directory works as an ES module @long', async () => {
  write('module.mjs', printing('module'));
  assert.equal(await run(process.execPath, 'module.mjs'), '42\n');
});

test('it works under Jest without configuration @long', async () => {
  const tests = `it('a job', async () => expect(await double()).toBe(42), 60000);
    it('values and errors of Node', async () => {
      await expect(new Client().trigger('jest', structuredClone(new Set()))).rejects.toThrow('a Set is not JSON');
      const unsent = new Client('127.0.0.1:${await freePort()}', { timeout: 1 }).triggerTask('jest');
      await expect(unsent).rejects.toMatchObject({ code: 'unreachable' });
    }, 60000);`;
  write('job.test.js', `const { Client, Worker } = require('campanile'); ${program('jest')} ${tests}`);
  const report = await tool('jest', '--json', `--cacheDirectory=${join(node.directory, 'jest')}`);
  assert.equal(JSON.parse(report).numPassedTests, 2);
});

test('it compiles and works as CommonJS, with the old and the new module resolution @long', async () => {
  const resolutions = { commonjs: 'node10', node16: 'node16' };
  for (const [module, resolution] of Object.entries(resolutions)) {
    write(`${module}.ts`, printing(module));
    const flags = ['--module', module, '--moduleResolution', resolution, '--ignoreDeprecations', '6.0'];
    await tool('tsc', '--strict', ...flags, `${module}.ts`);
    assert.equal(await run(process.execPath, '--no-require-module', `${module}.js`), '42\n');
  }
});

test("it works in a bundle, without the package's files @long", async (t) => {
  const bundles = { cjs: 'bundle.cjs', esm: 'bundle.mjs' };
  for (const [format, outfile] of Object.entries(bundles)) {
    const stdin = { contents: printing(format), resolveDir: project };
    buildSync({ stdin, format, outfile, absWorkingDir: project, bundle: true, minify: true, platform: 'node' });
  }
  renameSync(copy, `${copy}.away`);
  t.after(() => renameSync(`${copy}.away`, copy));
  for (const file of Object.values(bundles)) assert.equal(await run(process.execPath, file), '42\n');
});
