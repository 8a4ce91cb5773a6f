// Middleware around enqueues and jobs, and the one for OpenTelemetry.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { after, test } from 'node:test';

import { SpanKind, SpanStatusCode, trace } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { App, Release } from 'campanile';
import { instrument } from 'campanile/opentelemetry';

import { ONCE, work } from './support/jobs.mjs';
import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
const TWICE = { retry: { max_attempts: 2, initial: '10ms' } };

async function appOf(name, options, handler, endpoint = node.endpoint) {
  const app = new App(endpoint, { name, queue: `${name}-queue` });
  const task = app.task(name, options, handler);
  await app.sync();
  return { app, task };
}

test('the first middleware is outermost, and the handler runs in its context', async (t) => {
  const storage = new AsyncLocalStorage();
  const { app, task } = await appOf('nested', {}, () => storage.getStore());
  const seen = [];
  const named = (name) => async (_, next) =>
    seen.push([name, await storage.run((storage.getStore() ?? '') + name, next)]);
  app.aroundJob(named('a'));
  work(t, app);
  app.aroundJob(named('b'));
  assert.equal(await (await task.enqueue()).result(), 'ab');
  assert.deepEqual(seen, [
    ['b', 'ab'],
    ['a', 'ab'],
  ]);
});

test('a faulty middleware fails only its attempt, and makes no false success', async (t) => {
  const faults = [
    [() => assert.fail('no database'), /no database/],
    [() => 'skipped', /without calling next/],
    [(next) => next().catch(() => 'fine'), /the handler failed/],
    [(next) => void next(), /the handler failed/],
    [(next) => next().catch(next), /twice/],
  ];
  const { app, task } = await appOf('faulty', ONCE, async () => assert.fail('the handler failed'));
  assert.throws(() => app.aroundJob({}), /not a function/);
  work(
    t,
    app.aroundJob(({ payload }, next) => faults[payload][0](next)),
  );
  for (const [index, run] of (await task.enqueueMany(faults.keys())).entries())
    await assert.rejects(run.result(), faults[index][1]);
});

test('enqueue middleware changes options and sees the runs, and nothing is stored if it throws first', async () => {
  const { app, task } = await appOf('changed', {}, String);
  const seen = [];
  app.aroundEnqueue(async (call, next) => {
    for (const job of call.jobs) {
      assert.ok(job.payload, 'no tenant');
      job.labels.tenant = job.payload;
      job.priority = 5;
    }
    seen.push((await next()).length);
  });
  const options = { labels: Object.freeze({ own: 'yes' }), idempotencyKey: 'once' };
  await task.enqueue('a', options);
  await task.enqueue('a', options);
  await task.enqueueMany(['b', 'c'], options);
  await assert.rejects(task.enqueueMany(['d', '']), /no tenant/);
  const runs = await Promise.all((await app.client.listRuns('changed')).items.map(({ id }) => app.client.getRun(id)));
  assert.deepEqual(
    runs.map(({ labels, priority }) => [labels, priority]),
    [...'cba'].map((tenant) => [{ own: 'yes', tenant }, 5]),
  );
  assert.deepEqual(seen, [1, 1, 2]);
});

test('OpenTelemetry gets a producer span, and in its trace a consumer span for each attempt', async (t) => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const tracer = trace.getTracer('test');
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const errors = [new Release(), new RangeError('too big')];
  const handler = () => {
    if (errors.length > 0) throw errors.shift();
    tracer.startSpan('query').end();
  };
  const { app, task } = await appOf('traced', TWICE, handler, proxy.endpoint);
  instrument(app);
  const run = await tracer.startActiveSpan('request', (span) => task.enqueue().finally(() => span.end()));
  const { headers } = proxy.requests.at(-1);
  work(t, app);
  await run.result();
  const spans = exporter.getFinishedSpans();
  const [send, request, released, failed, query, succeeded] = spans;
  const { traceId, spanId } = send.spanContext();
  assert.equal(headers.traceparent, `00-${traceId}-${spanId}-01`);
  assert.deepEqual(
    spans.map((span) => span.spanContext().traceId),
    Array(6).fill(traceId),
  );
  assert.equal(send.parentSpanContext.spanId, request.spanContext().spanId);
  assert.equal(query.parentSpanContext.spanId, succeeded.spanContext().spanId);
  assert.deepEqual(
    [send, released, failed, succeeded].map(({ name, kind, status, attributes }) => [
      name,
      kind,
      status.code,
      attributes['campanile.attempt'],
    ]),
    [
      ['send traced', SpanKind.PRODUCER, SpanStatusCode.UNSET, undefined],
      ['process traced', SpanKind.CONSUMER, SpanStatusCode.UNSET, 1],
      ['process traced', SpanKind.CONSUMER, SpanStatusCode.ERROR, 1],
      ['process traced', SpanKind.CONSUMER, SpanStatusCode.UNSET, 2],
    ],
  );
  for (const { attributes } of [send, failed]) {
    assert.deepEqual(
      [attributes['messaging.message.id'], attributes['messaging.destination.name']],
      [run.id, 'traced-queue'],
    );
  }
});
