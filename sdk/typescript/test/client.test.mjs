import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { Client } from 'campanile';

import { generateSources } from '../scripts/sources.mjs';
import { startNode } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
const client = new Client(node.endpoint);

const loseResponse = async (_, forward) => void (await forward());

test('the generated sources match the OpenAPI document', async () => {
  for (const [file, text] of await generateSources(node.endpoint)) {
    assert.ok(readFileSync(file, 'utf8') === text, `${file} is out of date: run make generate`);
  }
});

test('putTask expands its short forms, and accepts the result of getTask', async () => {
  const at = new Date('2099-01-01T00:00:00Z');
  await client.putTask('forms', {
    queue: 'q',
    cron: '0 6 1 1 *',
    timeZone: 'Asia/Tokyo',
    every: '9d',
    at,
    priority: 3,
  });
  const task = await client.getTask('forms');
  assert.deepEqual([task.target.queue.name, task.priority], ['q', 3]);
  const [cron, ...others] = task.schedules;
  assert.deepEqual([cron.cron, cron.time_zone], ['0 6 1 1 *', 'Asia/Tokyo']);
  assert.deepEqual(others, [{ every: '9d' }, { at: at.toISOString() }]);
  assert.equal((await client.putTask('forms', task)).change, 'unchanged');
  await client.putTask('forms', { url: `${node.endpoint}/livez`, delay: '9d' });
  const { target, schedules } = await client.getTask('forms');
  assert.deepEqual([target.http.url, schedules], [`${node.endpoint}/livez`, [{ delay: '9d' }]]);
});

test('names, queries and headers are encoded, and pages are followed', async () => {
  const labels = { team: 'a&b ü', tier: '1' };
  for (const name of ['eu/a:b', 'eu/c', 'eu/d']) await client.putTask(name, { queue: 'q', labels });
  await client.putTask('eu/other', { queue: 'q', labels: { tier: '1' } });
  const names = [];
  const list = (page) => client.listTasks({ label: ['tier=1', 'team=a&b ü'], limit: 2, ...page });
  for await (const { name } of client.paginate(list)) names.push(name);
  assert.deepEqual(names, ['eu/a:b', 'eu/c', 'eu/d']);
  await assert.rejects(client.deleteTask('eu/c', { ifMatch: '"7"' }), { code: 'version_mismatch', status: 412 });
});

test('responses without a body, with lines and with bytes are returned as such', async () => {
  await client.putQueue('empty', {});
  assert.equal(await client.deleteQueue('empty'), undefined);
  const task = { name: 'batched', target: { queue: { name: 'q' } } };
  const [created, rejected] = await client.createBatch([task, task]);
  assert.deepEqual([created.task.name, rejected.error.code], ['batched', 'task_exists']);
  await assert.rejects(client.createBatch(task), /must be a list/);
  const page = await client.readDump((await client.openDump()).id);
  assert.ok(page instanceof Uint8Array && page.length > 0);
  const { results } = await client.sendEvents([{ specversion: '1.0', type: 'a.b', source: '/test', id: 'e1' }]);
  assert.equal(results[0].id, 'e1');
});

test("an error carries the problem's code, detail and status", async () => {
  await assert.rejects(client.putTask('bad', { queue: 'q', cron: 'soon' }), (error) => {
    assert.deepEqual([error.name, error.code, error.retryable], ['CampanileError', 'invalid_schedule', false]);
    assert.deepEqual([error.status, error.detail], [error.problem.status, error.problem.detail]);
    return true;
  });
});

test('bad arguments are rejected before anything is sent', async () => {
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const watched = new Client(proxy.endpoint);
  for (const name of ['', '.', '..', undefined]) await assert.rejects(watched.deleteTask(name), /not a valid name/);
  await assert.rejects(watched.trigger('a', {}, { idempotency_key: 'k' }), /unknown option "idempotency_key"/);
  await assert.rejects(watched.putTask('a', {}), /exactly one of/);
  await assert.rejects(watched.putTask('a', { queue: 'q', url: proxy.endpoint }), /exactly one of/);
  await assert.rejects(watched.putTask('a', { queue: 'q', timeZone: 'UTC' }), /timeZone needs cron/);
  assert.deepEqual(proxy.requests, []);
  for (const endpoints of ['', [], '7701', 'ftp://node', 'http://node/path', 'http://user:secret@node', 'node:0']) {
    assert.throws(() => new Client(endpoints), TypeError, String(endpoints));
  }
  assert.throws(() => new Client(node.endpoint, { tokn: 'x' }), /unknown option "tokn"/);
  assert.throws(() => new Client(node.endpoint, { timeout: '30s' }), /timeout must be a number/);
});

test('defaults come from the environment', async (t) => {
  const unavailable = await startProxy(node.endpoint, () => problem(503, 'no_leader'));
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const variables = {
    CAMPANILE_ENDPOINT: `${unavailable.endpoint},${new URL(proxy.endpoint).port}`,
    CAMPANILE_NAMESPACE: 'billing',
    CAMPANILE_TOKEN: 'abc\n',
    CAMPANILE_REASON: 'für 東京',
  };
  Object.assign(process.env, variables);
  t.after(() => Object.keys(variables).forEach((name) => Reflect.deleteProperty(process.env, name)));
  await client.createNamespace('billing');
  assert.equal((await new Client().putTask('a', { queue: 'q' })).namespace, 'billing');
  assert.equal(proxy.requests[0].headers.authorization, 'Bearer abc');
  assert.equal((await new Client().listVersions('a')).items[0].reason, 'für 東京');
});

test('a write moves past nodes that did nothing, and the next call starts at the node that responded', async () => {
  const stopped = await startProxy(node.endpoint, () => undefined);
  stopped.close();
  const unavailable = await startProxy(node.endpoint, () => problem(503, 'no_leader'));
  const failingOver = new Client([stopped.endpoint, unavailable.endpoint, node.endpoint]);
  await failingOver.createTask({ name: 'failover', target: { queue: { name: 'q' } } });
  assert.equal((await failingOver.getTask('failover')).version, 1);
  assert.equal(unavailable.requests.length, 1);
  await assert.rejects(new Client(stopped.endpoint, { timeout: 1 }).triggerTask('failover'), {
    code: 'unreachable',
    detail: /ECONNREFUSED/,
    retryable: true,
  });
});

test('after a lost response, only a write that is safe to repeat is resent', async () => {
  await client.putTask('lost', { queue: 'q' });
  const { endpoint } = await startProxy(node.endpoint, loseResponse);
  const lossy = () => new Client([endpoint, node.endpoint]);
  const countRuns = async () => (await client.listRuns('lost')).items.length;
  await assert.rejects(lossy().triggerTask('lost'), { code: 'outcome_unknown' });
  assert.equal(await countRuns(), 1);
  const { run } = await lossy().trigger('lost', { n: 2 });
  assert.deepEqual([await countRuns(), (await lossy().getRun(run)).payload], [2, { n: 2 }]);
  assert.equal((await lossy().putTask('lost', { queue: 'q', priority: 1 })).change, 'unchanged');
  await assert.rejects(lossy().putTask('lost', { queue: 'q' }, { ifMatch: '"2"' }), { code: 'outcome_unknown' });
  await assert.rejects(lossy().deleteTask('lost'), { code: 'outcome_unknown' });
});

test('a busy cluster is asked again, and a foreign response is not taken for a rejection', async () => {
  const responses = [problem(503, 'overloaded'), problem(503, 'overloaded'), { status: 502, body: '<html>' }];
  const proxy = await startProxy(node.endpoint, () => responses.shift());
  await assert.rejects(new Client(proxy.endpoint).triggerTask('a'), { code: 'outcome_unknown', status: 502 });
  assert.equal(proxy.requests.length, 3);
  responses.push({ status: 307, headers: { location: `${node.endpoint}/v1/cluster` } });
  await assert.rejects(new Client(proxy.endpoint).getCluster(), { code: 'invalid_response', status: 307 });
});

test('a call to a silent node ends with its timeout or its signal', async () => {
  const controller = new AbortController();
  const silent = await startProxy(node.endpoint, ({ url }) => {
    if (url === '/v1/whoami') controller.abort(new Error('no longer needed'));
    return new Promise(() => undefined);
  });
  const waiting = new Client(silent.endpoint);
  await assert.rejects(waiting.getCluster({ timeout: 0.2 }), { code: 'unreachable', detail: /no response within/ });
  await assert.rejects(waiting.whoami({ signal: controller.signal }), { message: 'no longer needed' });
});

test('a private CA is trusted, and a rejected token is read again', async (t) => {
  const secure = await startNode({ secure: true });
  t.after(secure.stop);
  const [ca, adminFile] = [join(secure.keys, 'ca.pem'), join(secure.keys, 'admin.token')];
  const untrusting = new Client(secure.endpoint, { tokenFile: adminFile, timeout: 5 });
  await assert.rejects(untrusting.triggerTask('a'), { code: 'unreachable', detail: /certificate/ });
  await assert.rejects(new Client(secure.endpoint, { ca: adminFile }).whoami(), /has no PEM certificate/);

  const tokenFile = join(secure.directory, 'token');
  const fromFile = new Client(secure.endpoint, { ca, tokenFile, reason: 'für 東京' });
  await assert.rejects(fromFile.whoami(), { code: 'token_unavailable' });
  writeFileSync(tokenFile, 'cmp_old_secret');
  await assert.rejects(fromFile.whoami(), { code: 'unauthenticated', status: 401 });
  writeFileSync(tokenFile, readFileSync(adminFile));
  assert.equal((await fromFile.putTask('a', { queue: 'q' })).change, 'created');
  assert.equal((await fromFile.listVersions('a')).items[0].reason, 'für 東京');

  const tokens = ['cmp_old_secret', readFileSync(adminFile, 'utf8')];
  const fromFunction = new Client(secure.endpoint, { ca, token: async () => tokens.shift() });
  const tasks = await Promise.all([1, 2, 3].map(() => fromFunction.getTask('a')));
  assert.deepEqual([tasks.map(({ name }) => name), tokens], [['a', 'a', 'a'], []]);
});
