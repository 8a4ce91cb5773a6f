// A program written for the TypeScript SDK of release 0.3. It needs a node with authentication, and an unused namespace.
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { setTimeout } from 'node:timers/promises';

import {
  CampanileError,
  Client,
  FencingGuard,
  PermanentError,
  Release,
  RetryLater,
  SignatureError,
  StaleTokenError,
  verifyWebhook,
  Worker,
} from 'campanile';
import type { CallOptions, ClientOptions, Endpoints, Handler, Job, Schemas, TaskOptions } from 'campanile';
import type { Webhook, WebhookHeaders, WorkerOptions } from 'campanile';
import * as portable from 'campanile/client';

const ENDPOINT = process.env.CAMPANILE_ENDPOINT!;
const NAMESPACE = process.env.CAMPANILE_NAMESPACE!;
const SECRET = 'whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw';
const TRACE_ID = '0af7651916cd43dd8448eb211c80319c';
const EMPTY_PLUGIN = 'AGFzbQEAAAABBAFgAAADAgEABQMBAAEHEwIGbWVtb3J5AgAGX3N0YXJ0AAAKBAECAAs=';

const client = new Client();
const happened = new EventEmitter();

// Accepts webhooks. As the endpoint of a client, it closes the connection without a response.
const server = createServer(async (request, response) => {
  const body = await buffer(request);
  if (request.url !== '/hook') return void request.socket.destroy();
  happened.emit('webhook', request.headers, body);
  response.writeHead(204).end();
});
await once(server.listen(0, '127.0.0.1'), 'listening');
const ADDRESS = `127.0.0.1:${(server.address() as AddressInfo).port}`;

async function until<T>(probe: () => Promise<T | undefined | null | false>): Promise<T> {
  for (const deadline = Date.now() + 90_000; Date.now() < deadline; await setTimeout(20)) {
    const value = await probe();
    if (value) return value;
  }
  throw new Error('timed out');
}

async function ended(run: string, state: Schemas.RunState = 'succeeded'): Promise<Schemas.RunView> {
  await until(async () => (await client.getRun(run)).finished_at);
  const view = await client.getRun(run);
  assert.equal(view.state, state, JSON.stringify(view));
  return view;
}

const outputOf = async (task: string) => (await ended((await client.trigger(task)).run)).output;
const names = (page: { items: { name: string }[] }) => page.items.map((item) => item.name);

async function administration() {
  assert.equal((await client.createNamespace(NAMESPACE, { quota: { tasks: 100 } })).quota?.tasks, 100);
  assert.equal((await client.getNamespace(NAMESPACE, { consistency: 'linearizable' })).state, 'active');
  assert.ok(names(await client.listNamespaces()).includes(NAMESPACE));
  assert.deepEqual((await client.putRole(NAMESPACE, { rights: ['read'] })).rights, ['read']);
  assert.ok(names(await client.listRoles()).includes(NAMESPACE));
  const { secret } = await client.createToken({ name: NAMESPACE, grants: [{ role: NAMESPACE }], expires_in: '1d' });
  assert.equal((await client.getToken(NAMESPACE)).grants[0].role, NAMESPACE);
  assert.ok(names(await client.listTokens()).includes(NAMESPACE));
  const endpoints: Endpoints = [ENDPOINT];
  const options: ClientOptions = { token: async () => secret, namespace: NAMESPACE, timeout: 90 };
  const reader = new portable.Client(endpoints, options);
  assert.ok((await reader.whoami()).name.includes(NAMESPACE));
  await assert.rejects(reader.putTask('denied', { queue: 'q' }), { status: 403 });
  await client.revokeToken(NAMESPACE);
  await assert.rejects(reader.whoami(), { code: 'unauthenticated' });
  await client.deleteRole(NAMESPACE);
  assert.ok((await client.listAudit({ namespace: NAMESPACE, limit: 10 })).items.length);
  assert.ok((await client.getSession()).authentication);
  const cluster = await client.getCluster();
  assert.ok(cluster.level >= 16 && cluster.nodes[0].role === 'leader');
  assert.equal((await client.transferLeader({ to: cluster.node })).leader, cluster.node);
  assert.ok((await client.getDigest()).digest && (await client.getShards()).owners.length);
  assert.equal((await client.getLoad()).items[0].node, cluster.node);
  const dump = await client.openDump();
  assert.ok((await client.readDump(dump.id)) instanceof Uint8Array);
  await client.closeDump(dump.id);
}

async function tasks() {
  const report: TaskOptions = { queue: 'reports', cron: '30 2 1 1 *', timeZone: 'Europe/Berlin', labels: { team: 'a' } };
  assert.equal((await client.putTask('report', report, { ifNoneMatch: '*' })).change, 'created');
  assert.equal((await client.getTask('report', { include: 'status' })).status?.consecutive_failures, 0);
  const editor = new Client(ENDPOINT, { reason: 'a new format' });
  assert.equal((await editor.putTask('report', { ...report, payload: 'pdf' }, { ifMatch: '"1"' })).version, 2);
  assert.equal((await client.listVersions('report')).items[0].reason, 'a new format');
  assert.equal((await client.getVersion('report', 2)).payload, 'pdf');
  assert.equal((await client.rollbackTask('report', { version: 1 })).version, 3);
  const call: CallOptions = { headers: { 'Campanile-Reason': 'audit' }, timeout: 90, signal: new AbortController().signal };
  assert.equal((await client.pauseTask('report', call)).state, 'paused');
  assert.equal((await client.resumeTask('report')).change, 'resumed');
  assert.equal((await client.listPauses('report')).items[0].reason, 'audit');
  const upcoming = await client.previewTask('report', { count: 1, after: '2098-06-01T00:00:00Z' });
  assert.equal(upcoming.items[0].due_at, '2099-01-01T01:30:00.000Z');
  assert.ok((await client.putTask('later', { queue: 'reports', at: new Date('2099-01-01') })).next);

  const hourly: Schemas.TaskSpec = { target: { queue: { name: 'reports' } }, schedules: [{ every: '1h' }] };
  assert.equal((await client.preview(hourly, { count: 3 })).items.length, 3);
  const create = async () => (await client.createTask(hourly, { idempotencyKey: 'k' })).id;
  assert.equal(await create(), await create());
  const reports = ['report', 'report-2', 'report-3'];
  const lines = await client.createBatch(reports.map((name) => ({ ...hourly, name })));
  assert.deepEqual(lines.map((line) => line.status), [409, 201, 201]);
  const listed: string[] = [];
  for await (const task of client.paginate((page) => client.listTasks({ prefix: 'rep', limit: 1, ...page }))) {
    listed.push(task.name);
  }
  assert.deepEqual(listed, reports);
  assert.deepEqual(names(await client.listTasks({ label: ['team=a'], state: 'active' })), ['report']);
  assert.ok((await client.forecast({ within: '90m' })).total >= 3);
  assert.equal((await client.deleteTask('report-3', { runs: 'cancel' })).change, 'deleted');

  assert.equal((await client.putCalendar('work', { weekdays: ['mon-fri'] })).change, 'created');
  assert.equal((await client.getCalendar('work')).version, 1);
  assert.deepEqual(names(await client.listCalendars()), ['work']);
  await client.putTask('yearly', { queue: 'y', overlap: 'skip', schedules: [{ cron: '0 0 1 1 *', only_in: 'work' }] });
  const span = { from: '2020-01-01T00:00:00Z', to: '2022-06-01T00:00:00Z' };
  assert.equal((await client.previewBackfill('yearly', span)).items.length, 2);
  const backfill = await client.startBackfill('yearly', span, { idempotencyKey: 'b' });
  assert.equal((await client.cancelBackfill('yearly', backfill.id)).state, 'cancelled');
  assert.equal((await client.listBackfills('yearly')).items[0].total, 2);
  await client.deleteTask('yearly', { runs: 'cancel' });
  await client.deleteCalendar('work');
}

async function errors() {
  const error: unknown = await client.pauseTask('missing').catch((thrown) => thrown);
  assert.ok(error instanceof CampanileError && error instanceof portable.CampanileError && error.detail);
  assert.deepEqual([error.status, error.code, error.retryable], [404, 'task_not_found', false]);
  assert.equal(error.problem?.code, 'task_not_found');
  await assert.rejects(client.putTask('report', { queue: 'q' }, { ifMatch: '"99"' }), { code: 'version_mismatch' });
  await assert.rejects(client.putTask('bad', { queue: 'q', cron: 'no' }), { code: 'invalid_schedule' });
  await assert.rejects(client.putTask('bad', { queue: 'q', url: `http://${ADDRESS}/` }), TypeError);
  const silent = `http://${ADDRESS}`;
  await assert.rejects(new Client(silent, { timeout: 0.5 }).getTask('report'), { code: 'unreachable', retryable: true });
  await assert.rejects(new Client(silent).triggerTask('report'), { code: 'outcome_unknown' });
  assert.equal((await new Client([silent, ENDPOINT]).getTask('report')).name, 'report');
  const token = () => Promise.reject(new Error('locked'));
  await assert.rejects(new Client(ENDPOINT, { token }).whoami(), { code: 'token_unavailable' });
}

async function queues() {
  await client.putTask('mail', { queue: 'mail' });
  assert.equal((await client.putQueue('mail', { concurrency: 5 }, { set: 'shop' })).set, 'shop');
  const after = (await client.runEvents({ task: 'mail' })).next;
  const { run } = await client.trigger('mail', { to: 1 }, { idempotencyKey: 'mail' });
  assert.equal((await client.triggerTask('mail', { payload: { to: 1 } }, { idempotencyKey: 'mail' })).run, run);
  assert.equal((await client.runEvents({ task: 'mail', after, wait: '30s' })).items[0].run, run);
  assert.equal((await client.getQueue('mail')).waiting, 1);
  assert.ok(names(await client.listQueues({ include: 'age' })).includes('mail'));
  assert.equal((await client.listQueued('mail')).items[0].id, run);
  assert.equal((await client.why(run)).why, 'no_workers');
  assert.equal((await client.prioritizeRun(run, { priority: 9 })).priority, 9);

  async function fail(retry: string) {
    const claimed = await until(async () => (await client.claim({ worker: 'w', queues: ['mail'], wait: '5s' })).runs[0]);
    const lease = { run: claimed.run, token: claimed.token };
    assert.equal((await client.beat({ worker: 'w', runs: [lease] })).runs[0].state, 'ok');
    const failure: Schemas.CompleteRun = { ...lease, result: 'fail', error: 'no', retry };
    return (await client.complete({ worker: 'w', runs: [failure] })).runs[0].state;
  }

  assert.equal(await fail('1h'), 'retrying');
  assert.equal((await client.retryRunNow(run)).id, run);
  assert.equal(await fail('never'), 'failed');
  assert.equal((await client.listDead('mail', { task: 'mail' })).items[0].id, run);
  const replayed = (await client.replayDead('mail', { runs: [run] })).runs[0].replayed_as!;
  assert.equal(await fail('never'), 'failed');
  assert.equal((await client.purgeDead('mail', { runs: [replayed] })).runs[0].run, replayed);
  const again = (await client.retryRun(run, { payload: { to: 2 } })).run;
  assert.equal((await client.cancelRun(again)).retry_of, run);
  assert.deepEqual((await client.findRuns({ state: 'failed', since: '1h' })).items.map(({ id }) => id), [replayed, run]);
  assert.equal((await client.listRuns('mail', { state: 'failed' })).items.length, 2);
  assert.equal((await client.getLedger('mail', { newest_first: true })).items[0].run, again);
  assert.equal((await client.countRuns()).items.reduce((sum, minute) => sum + minute.failed, 0), 2);
  assert.ok(Array.isArray((await client.listOutages()).items));
  assert.ok(names(await client.listWorkers()).includes('w'));
  assert.equal((await client.pauseWorker('w')).order, 'pause');
  assert.equal((await client.drainWorker('w')).order, 'drain');
  assert.equal((await client.resumeWorker('w')).order ?? 'work', 'work');
  await client.deleteTask('mail');
  await client.deleteQueue('mail');
}

async function handlers() {
  const reported: unknown[] = [];
  const options: WorkerOptions = {
    queues: ['jobs'],
    lease: 30,
    concurrency: 4,
    name: 'handlers',
    labels: { gpu: 'yes' },
    drainTimeout: 90,
    signals: [],
    onError: (error) => reported.push(error),
  };
  const worker = new Worker(ENDPOINT, options);
  const plain: Handler<{ n: number }> = (job) => {
    assert.deepEqual([job.task, job.queue, job.step, job.workflow, job.cancelled], ['plain', 'jobs', undefined, undefined, false]);
    assert.ok(job.occurrence && job.scheduledAt instanceof Date && job.fencingToken && !job.tracestate);
    return [job.runId, job.payload.n, job.traceparent?.split('-')[1]];
  };
  worker.task('plain', plain);
  worker.task<null, { page: number }>('resume', async (job) => {
    if (job.checkpoint?.page === 2) return [job.attempt, job.checkpoint];
    job.setProgress(0.5);
    await job.saveCheckpoint({ page: job.attempt });
    throw job.attempt === 1 ? new RetryLater('busy', 0.01) : new Error('broken');
  });
  let releases = 0;
  worker.task('release', (job) => {
    if (releases++ === 0) throw new Release(0.01);
    return job.attempt;
  });
  worker.task('cancel', async (job) => {
    happened.emit('started');
    await once(job.signal, 'abort');
    happened.emit('stopped', job.cancelled);
    job.signal.throwIfAborted();
  });
  worker.task('reserve', (job) => ({ hold: job.payload, workflow: job.workflow?.task, event: job.event?.type }));
  worker.undo('reserve', (job: Job<{ hold: number }>) => ({ released: job.payload.hold }));
  worker.default((job) => {
    if (job.part) return job.part.index;
    throw new PermanentError(`cannot ${job.step}`);
  });

  for (const name of ['plain', 'resume', 'release', 'cancel']) {
    await client.putTask(name, { queue: 'jobs', retry: { initial: '10ms' } });
  }
  await client.putTask('parts', { queue: 'jobs', shards: 2 });
  const target: Schemas.Target = { queue: { name: 'jobs', labels: { gpu: 'yes' } } };
  const steps: Record<string, Schemas.Step> = {
    reserve: { target, undo: { target, with: 'steps.reserve.output' } },
    approve: { needs: ['reserve'], signal: {} },
    charge: { needs: ['approve'], target },
  };
  await client.putTask('order', { target: { workflow: { steps } }, triggers: [{ event: { type: 'order.placed' } }] });

  const running = worker.run();
  const traced = await client.trigger('plain', { n: 1 }, { headers: { traceparent: `00-${TRACE_ID}-b7ad6b7169203331-01` } });
  assert.deepEqual((await ended(traced.run)).output, [traced.run, 1, TRACE_ID]);
  assert.deepEqual(await outputOf('resume'), [3, { page: 2 }]);
  assert.ok(reported.length);
  assert.equal(await outputOf('release'), 1);
  const fannedOut = await ended((await client.trigger('parts')).run);
  assert.deepEqual((await client.runParts(fannedOut.id)).items.map((part) => part.output), [0, 1]);
  const stopped = once(happened, 'stopped');
  const [, cancelled] = await Promise.all([once(happened, 'started'), client.trigger('cancel')]);
  assert.equal((await client.cancelRun(cancelled.run)).state, 'cancelled');
  assert.deepEqual(await stopped, [true]);

  const event: Schemas.CloudEvent = { specversion: '1.0', type: 'order.placed', source: '/shop', id: '1', data: 7 };
  assert.deepEqual((await client.sendEvents([event, event])).results.map((result) => result.duplicate), [false, true]);
  assert.equal((await client.listEvents({ type: 'order.*', from: 0, wait: '30s' })).items[0].data, 7);
  const { id } = await until(async () => (await client.listRuns('order')).items[0]);
  await until(async () => (await client.why(id)).why === 'awaiting_signal');
  assert.ok((await client.pauseRun(id)).paused && !(await client.resumeRun(id)).paused);
  assert.equal((await client.signalStep(id, 'approve', { output: true })).step, 'approve');
  await ended(id, 'failed');
  const [first, , last] = (await client.listSteps(id)).items;
  assert.deepEqual(first.output, { hold: 7, workflow: 'order', event: 'order.placed' });
  assert.deepEqual(first.undo?.output, { released: 7 });
  assert.deepEqual((await client.getRun(last.run!)).attempts.map(({ error }) => error?.includes('cannot charge')), [true]);
  worker.drain();
  await running;
}

async function webhooks() {
  await client.putSecret('signing', { value: SECRET });
  assert.deepEqual(names(await client.listSecrets()), ['signing']);
  const http = { url: `http://${ADDRESS}/hook`, signing_secret: { secret: 'signing' } };
  await client.putTask('notify', { target: { http } });
  const [request, { run }] = await Promise.all([once(happened, 'webhook'), client.trigger('notify', { n: 1 })]);
  const [headers, body] = request as [WebhookHeaders, Uint8Array];
  const webhook: Webhook = await verifyWebhook(headers, body, [`whsec_${'A'.repeat(32)}`, SECRET], { tolerance: 600 });
  assert.deepEqual([webhook.task, webhook.runId, webhook.attempt, webhook.payload], ['notify', run, 1, { n: 1 }]);
  assert.ok(webhook.id);
  await assert.rejects(verifyWebhook(headers, '{}', SECRET), (error) => error instanceof SignatureError && error.status === 401);
  const guard = new FencingGuard(10);
  guard.check(run, webhook.fencingToken);
  assert.throws(() => guard.check(run, webhook.fencingToken - 1), (error) => error instanceof StaleTokenError && error.status === 409);
  await ended(run);

  assert.equal((await client.putHook('in', { type: 'push', scheme: 'github', secret: 'signing' })).change, 'created');
  assert.equal((await client.getHook('in')).type, 'push');
  assert.deepEqual(names(await client.listHooks()), ['in']);
  const signature = { 'x-hub-signature-256': `sha256=${createHmac('sha256', SECRET).update('{}').digest('hex')}` };
  assert.equal((await client.receiveHook('in', {}, { headers: signature })).results[0].duplicate, false);
  await client.deleteHook('in');
  await client.deleteTask('notify');
  await client.deleteSecret('signing');
}

async function otherResources() {
  await client.putBroker(NAMESPACE, { kind: 'nats', url: `nats://${ADDRESS}`, namespaces: [NAMESPACE] });
  assert.equal((await client.getBroker(NAMESPACE)).kind, 'nats');
  assert.ok(names(await client.listBrokers()).includes(NAMESPACE));
  await client.putSource('orders', { broker: NAMESPACE, topic: 'orders', paused: true });
  assert.equal((await client.getSource('orders')).state, 'paused');
  assert.deepEqual(names(await client.listSources()), ['orders']);
  await client.deleteSource('orders');
  await client.deleteBroker(NAMESPACE);

  await client.putAlert('order', { match: { task: 'order' }, when: { consecutive_failures: 1 } });
  assert.equal((await until(async () => (await client.getAlert('order')).alerts[0])).task, 'order');
  assert.ok((await client.silenceAlert('order', { for: '1h' })).silenced_until);
  assert.ok(!(await client.unsilenceAlert('order')).silenced_until);
  assert.deepEqual(names(await client.listAlerts()), ['order']);
  await client.deleteAlert('order');

  await client.putPlugin('empty', { version: '1', module: EMPTY_PLUGIN });
  assert.equal((await client.getPlugin('empty')).versions[0].version, '1');
  assert.deepEqual(names(await client.listPlugins()), ['empty']);
  await client.putTask('plugin', { target: { plugin: { name: 'empty' } } });
  await outputOf('plugin');
  await client.deletePlugin('empty');

  await client.putTask('echo', { target: { exec: { argv: ['/bin/echo', 'hello'] } } });
  const { id } = await ended((await client.trigger('echo')).run);
  assert.equal((await client.runLogs(id, { from: 0, wait: '30s' })).items[0].text, 'hello\n');
}

for (const part of [administration, tasks, errors, queues, handlers, webhooks, otherResources]) await part();
await client.deleteNamespace(NAMESPACE, { force: true });
assert.ok(!names(await client.listNamespaces()).includes(NAMESPACE));
server.close();
server.closeAllConnections();
console.log('finished');
