import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { BatchError, Client } from 'campanile';

import { generateSources } from '../scripts/sources.mjs';
import { collectWarnings, gate } from './support/jobs.mjs';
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

test('putTask expands its short forms, and accepts the result of getTask', async (t) => {
  collectWarnings(t);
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

test('a step is rejected, and its run is retried once', async () => {
  const repeat = { until: 'output', every: { minutes: 1 }, max: 3 };
  const steps = { approve: { signal: {} }, poll: { needs: ['approve'], target: { queue: { name: 'q' } }, repeat } };
  await client.putTask('rejected', { target: { workflow: { steps, cleanup_timeout: { hours: 1 } } } });
  const { run } = await client.triggerTask('rejected');
  await client.rejectStep(run, 'approve', { reason: 'too much' });
  assert.equal((await client.getRun(run, { wait: '30s' })).state, 'failed');
  await assert.rejects(client.retryRun(run, { from: 'undo' }), /nothing left to undo/);
  assert.equal((await client.planRetry(run)).steps[0].action, 'run');
  await assert.rejects(client.settleRun(run, { step: 'approve', made: true }), /cannot be settled/);
  assert.equal((await client.retryRun(run)).run, (await client.getRun(run)).retried_as);
  await assert.rejects(client.retryRun(run), { code: 'already_retried' });
  await client.retryRun(run, { force: true });
});

test('putTask warns when a one-time task takes the place of a job', async (t) => {
  const warnings = collectWarnings(t);
  await client.putTask('remind', { queue: 'q', delay: '1h', payload: 1 });
  for (const payload of [1, 2]) await client.putTask('daily', { queue: 'q', every: '1d', payload });
  assert.deepEqual(warnings, []);
  await client.putTask('remind', { queue: 'q', delay: '1h', payload: 1 });
  await client.putTask('remind', { queue: 'q', schedules: [{ at: '2099-01-01T00:00:00Z' }], payload: 2 });
  const again = { name: 'remind', target: { queue: { name: 'q' } }, schedules: [{ delay: 60 }] };
  await client.createBatch([again], { mode: 'upsert' });
  assert.equal(warnings.length, 3);
  assert.match(warnings[0], /"remind" existed already, so this call added no job.*trigger\(name, payload, { delay }\)/);
  assert.match(warnings[1], /this call replaced it/);
});

test('instants and durations may be native values, in bodies and in queries', async () => {
  const payload = { at: '2099-01-01T00:00:00.123456Z', delay: 60 };
  await client.putTask('native', {
    target: { workflow: { steps: { timeout: { sleep: { hours: 1, minutes: 30 } } } } },
    at: '2099-01-01T02:00:00.999600+02:00',
    every: 60,
    start_at: new Date('2098-01-01'),
    end_at: { epochMilliseconds: Date.parse('2100-01-01') },
    retention: { age: { weeks: 1, months: 0 } },
    deadline: 0.0014,
    payload,
  });
  const task = await client.getTask('native');
  assert.deepEqual(task.schedules, [{ every: '1m' }, { at: '2099-01-01T00:00:01.000Z' }]);
  assert.deepEqual([task.start_at, task.end_at], ['2098-01-01T00:00:00.000Z', '2100-01-01T00:00:00.000Z']);
  assert.deepEqual([task.target.workflow.steps.timeout.sleep, task.retention.age, task.deadline], ['90m', '7d', '1ms']);
  assert.deepEqual(task.payload, payload);

  await client.putTask('recent', { queue: 'q' });
  const { run } = await client.trigger('recent');
  for (const since of [new Date(0), '2001-01-01T00:00:00.123456+00:00', 3600, { hours: 1 }, '1h']) {
    assert.ok((await client.findRuns({ since })).items.some(({ id }) => id === run));
  }
  for (const every of [-1, NaN, {}, { months: 1, days: 1 }, { hours: 1, minute: 5 }, new Date()]) {
    await assert.rejects(client.putTask('native', { queue: 'q', every }), /every must be a duration/);
  }
  for (const at of [new Date(NaN), Date.now()]) {
    await assert.rejects(client.putTask('native', { queue: 'q', at }), /at must be a valid Date/);
  }
  await assert.rejects(client.putTask('native', { queue: 'q', at: '2099-02-30T00:00:00.123456Z' }), {
    code: 'invalid_field',
  });
});

test('a payload that JSON would change is refused, in every call', async () => {
  await client.putTask('strict', { queue: 'q' });
  class Hidden {
    #amount = 1;
    get amount() {
      return this.#amount;
    }
  }
  const values = [new Set([1]), new Map(), Promise.resolve(), NaN, -Infinity, String, Symbol(), /a/, new Error('a')];
  values.push(new Date(NaN), new Hidden(), new URLSearchParams('a=1'), new Uint8Array(1), [1].values(), new WeakMap());
  for (const value of values) {
    await assert.rejects(client.trigger('strict', { list: [{ value }] }), /is not JSON \(at "value"\)/);
    await assert.rejects(client.putTask('strict', { queue: 'q', payload: value }), /is not JSON/);
    await assert.rejects(client.createBatch([{ target: { queue: { name: 'q' } }, payload: value }]), /is not JSON/);
  }
  assert.deepEqual((await client.listRuns('strict')).items, []);
  class Order {
    id = 1;
  }
  const { run } = await client.trigger('strict', { order: new Order(), at: new Date(0), none: undefined, empty: {} });
  assert.deepEqual((await client.getRun(run)).payload, { order: { id: 1 }, at: '1970-01-01T00:00:00.000Z', empty: {} });
});

test('a batch of tasks throws if all of them are refused, and warns if some are', async (t) => {
  const warnings = collectWarnings(t);
  const good = { name: 'good', target: { queue: { name: 'q' } } };
  const bad = { ...good, name: 'bad', schedules: [{ cron: 'soon' }] };
  const error = await client.createBatch([bad, bad]).catch((error) => error);
  assert.ok(error instanceof BatchError);
  assert.deepEqual([error.code, error.results.map(({ line }) => line)], ['invalid_schedule', [1, 2]]);
  assert.equal((await client.createBatch([bad], { mode: 'dry_run' }))[0].error.code, 'invalid_schedule');
  assert.equal((await client.createBatch([good, bad]))[0].status, 201);
  assert.equal((await client.createBatch([good]))[0].error.code, 'task_exists');
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /1 of 2 items failed/);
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
  for (const endpoints of ['', [], '7701', 'ftp://node', 'http://node/?a', 'http://user:secret@node', 'node:0']) {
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
});

test('after a lost response, a deletion is resent only by id', async () => {
  const { id } = await client.putTask('doomed', { queue: 'q' });
  const { endpoint, requests } = await startProxy(node.endpoint, () => undefined);
  const lossy = () => new Client([endpoint, node.endpoint]);
  // The last two only look like ids.
  for (const name of ['doomed', 't01', `t${2n ** 64n}`]) {
    await assert.rejects(
      lossy().deleteTask(name),
      ({ code, cause }) => code === 'outcome_unknown' && cause.code === 'unreachable',
    );
    assert.equal(requests.splice(0).length, 1);
  }
  assert.equal((await lossy().deleteTask(id, { ifMatch: '"1"' })).change, 'deleted');
});

test('an unknown field says to upgrade the nodes', async () => {
  const expected = { code: 'unknown_field', message: /an SDK needs nodes of its own release/ };
  await assert.rejects(client.putTask('novel', { queue: 'q', novelty: 1 }), expected);
});

test('a write that takes an idempotency key has one by default, and its error names it', async () => {
  await client.createNamespace('keys');
  const direct = new Client(node.endpoint, { namespace: 'keys' });
  const { endpoint } = await startProxy(node.endpoint, loseResponse);
  const lossy = () => new Client([endpoint, node.endpoint], { namespace: 'keys' });
  const task = { target: { queue: { name: 'q' } } };
  const { id } = await lossy().createTask(task);
  await lossy().createBatch([task, task]);
  const error = await new Client(endpoint, { namespace: 'keys', timeout: 1 }).createTask(task).catch((error) => error);
  assert.equal(error.code, 'outcome_unknown');
  await direct.createTask(task, { idempotencyKey: error.idempotencyKey });
  assert.equal((await direct.listTasks()).items.length, 4);

  const byHeader = () => direct.trigger(id, 1, { headers: { 'Idempotency-Key': 'mine' } });
  const { run } = await byHeader();
  assert.equal((await byHeader()).run, run);
  await direct.cancelRun(run);
  await lossy().retryRun(run);
  assert.equal((await direct.listRuns(id)).items.length, 2);
});

test("a proxy's own success is not taken for the API's", async () => {
  let response;
  const proxy = await startProxy(node.endpoint, () => response);
  const proxied = new Client(proxy.endpoint, { timeout: 0.1 });
  const task = { target: { queue: { name: 'q' } } };
  // On a busy machine, the time may pass before a call is sent.
  const send = (call) => call().catch((error) => (/not sent/.test(error.detail) ? send(call) : Promise.reject(error)));
  for (response of [
    { status: 200, body: '<html>', headers: { 'content-type': 'text/html' } },
    { status: 200, body: '{"status": "maintenance"}', headers: { 'content-type': 'application/json' } },
    { status: 202, body: '{}' },
    { status: 202, body: 'null' },
    { status: 200, body: '', headers: { 'content-type': 'text/plain' } },
    { status: 204 },
  ]) {
    const writes = [() => proxied.trigger('a'), () => proxied.putTask('a', task), () => proxied.createBatch([task])];
    if (response.status !== 204) writes.push(() => proxied.deleteQueue('q'));
    await Promise.all(writes.map((write) => assert.rejects(send(write), { code: 'outcome_unknown' })));
    // A timeout is an `unreachable`.
    const failed = { code: /invalid_response|unreachable/ };
    const reads = [proxied.getRun('r1'), proxied.readDump('d', { timeout: 0.1 })];
    await Promise.all(reads.map((read) => assert.rejects(read, failed)));
  }
});

test("an endpoint may have a path, and a proxy's 429 is retried unless Retry-After is too far", async () => {
  const limits = [{ 'retry-after': '0' }, {}];
  const proxy = await startProxy(node.endpoint, (request, forward) => {
    if (limits.length > 0) return { status: 429, headers: limits.shift(), body: 'slow down' };
    return request.url.startsWith('/jobs/v1/') ? forward({ url: request.url.slice('/jobs'.length) }) : { status: 404 };
  });
  await client.putTask('limited', { queue: 'q' });
  const proxied = new Client(`${proxy.endpoint}/jobs/`);
  const { run } = await proxied.triggerTask('limited');
  assert.deepEqual([(await client.listRuns('limited')).items.map(({ id }) => id), proxy.requests.length], [[run], 3]);
  for (const later of ['3600', new Date(Date.now() + 3_600_000).toUTCString()]) {
    limits.push({ 'retry-after': later });
    await assert.rejects(proxied.triggerTask('limited'), { status: 429, retryable: true });
  }
  assert.equal(proxy.requests.length, 5);
});

test('calls beyond the limit wait for their turn, or leave the line unsent', async () => {
  const full = gate();
  const answer = gate();
  const proxy = await startProxy(node.endpoint, async (_, forward) => {
    if (proxy.requests.length === 256) full.open();
    await answer;
    return forward();
  });
  await client.putTask('crowd', { queue: 'q' });
  const crowded = new Client(proxy.endpoint, { timeout: 300 });
  const calls = Array.from({ length: 300 }, () => crowded.triggerTask('crowd'));
  await full;
  await assert.rejects(crowded.trigger('crowd', 1, { timeout: 0.05 }), { code: 'unreachable', detail: /not sent/ });
  await assert.rejects(crowded.trigger('crowd', 1, { signal: AbortSignal.timeout(1) }), { name: 'TimeoutError' });
  assert.equal(proxy.requests.length, 256);
  answer.open();
  assert.equal(new Set((await Promise.all(calls)).map(({ run }) => run)).size, 300);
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
  const ca = join(secure.keys, 'ca.pem');
  const adminFile = join(secure.keys, 'admin.token');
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
