// What a failure says about its work.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App, PermanentError } from 'campanile';
import { z } from 'zod';

import { aborted, ONCE, work } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
let apps = 0;

function fail() {
  throw new PermanentError('invalid output: no title');
}

/** Runs a job of each case behind a proxy that refuses steps and the output "rejected". */
async function checkKinds(t, cases, middleware) {
  const kinds = new Map();
  const proxy = await startProxy(node.endpoint, ({ url, body }, forward) => {
    if (url.endsWith('/steps')) return problem(400, 'invalid_field');
    if (body.includes('"output":"rejected"')) return problem(413, 'limit_exceeded');
    const { runs, completions = runs ?? [] } = JSON.parse(body || '{}');
    for (const { run, failure } of completions) if (failure) kinds.set(run, failure);
    return forward();
  });
  const queue = `app${++apps}`;
  const app = new App(proxy.endpoint, { queue });
  if (middleware) app.aroundJob(middleware);
  for (const [name, [, handler, options]] of Object.entries(cases)) {
    app.task(`${queue}-${name}`, { ...ONCE, ...options }, handler);
  }
  await app.sync();
  work(t, app);
  for (const [name, [expected]] of Object.entries(cases)) {
    const { run } = await app.client.trigger(`${queue}-${name}`, name);
    assert.equal(await waitFor(`the failure of ${name}`, () => kinds.get(run)), expected, name);
  }
}

const CAUSES = {
  throws: ['error', fail],
  unreadable: ['refused', String, { schema: z.number() }],
  unusable: ['unknown', () => 1n],
  rejected: ['unknown', () => 'rejected'],
  interrupted: ['unknown', (_, { signal }) => aborted(signal).then(() => signal.throwIfAborted()), { timeout: '3s' }],
  'function-throws': ['error', fail, { durable: true }],
  'function-misused': ['stopped', (_, { steps }) => steps.sleep('', 1), { durable: true }],
  'function-unstored': ['unknown', (_, { steps }) => steps.run('a', () => 1), { durable: true }],
};

test('the kind of a failure comes from its cause', (t) =>
  checkKinds(t, { unusable: CAUSES.unusable, interrupted: CAUSES.interrupted }));

test('middleware that replaces the error keeps its kind', (t) =>
  checkKinds(t, CAUSES, (_, next) => next().catch(() => Promise.reject(new Error('the function cannot go on')))));

test('middleware fails before the work or after it', (t) =>
  checkKinds(t, { before: ['refused', String], after: ['unknown', String] }, async ({ payload }, next) => {
    if (payload === 'after') await next();
    fail();
  }));
