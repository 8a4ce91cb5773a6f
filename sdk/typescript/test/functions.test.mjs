// What tests/conformance cannot ask of durable functions: promises, apps, and the lease thread.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';

import { App, callHandler, PermanentError, Release, Throttled, WaitTimedOut } from 'campanile';
import { z } from 'zod';

import { aborted, createQueue, gate, ONCE, work } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

async function createFunction(t, handler, options, definition) {
  const queue = await createQueue(t, node.endpoint, { durable: {}, ...definition });
  const register = (worker) => worker.default(handler, { durable: true });
  const stored = async (id) =>
    (await queue.client.listSteps(id)).items.map((row) => [row.step, row.outcome_unknown ? 'in doubt' : row.output]);
  return { ...queue, ...queue.work(undefined, { register, ...options }), stored };
}

test("an app's function calls a task through its schemas, and middleware sees the wait as a release", async (t) => {
  const app = new App(node.endpoint, { queue: 'shop' });
  const schemas = { schema: z.number(), resultSchema: z.coerce.date() };
  const ship = app.task('ship', schemas, (ms) => new Date(ms));
  const fulfil = app.task('fulfil', { durable: { calls: [ship] }, changed: ['now'] }, async (ms, { steps }) => {
    const now = await steps.run('now', () => new Date(0), performance.now());
    return [typeof now, (await steps.call('parcel', ship, ms)).getTime()];
  });
  const thrown = [];
  app.aroundJob((_, next) => next().catch((error) => thrown.push(error.constructor)));
  await app.sync();
  const errors = work(t, app);
  assert.deepEqual(await (await fulfil.enqueue(7)).result(), ['string', 7]);
  await assert.rejects((await fulfil.enqueue('7')).result(), /step "parcel": the payload for task "ship" is invalid/);
  await waitFor('the report', () => errors.length);
  assert.deepEqual(
    [thrown, errors.map((text) => text.includes('failed for good'))],
    [[Release, PermanentError], [true]],
  );
  assert.deepEqual(await app.sync(), { ship: 'unchanged', fulfil: 'unchanged' });
});

test('a function that succeeds with messages that no wait took is reported', async (t) => {
  const started = gate();
  const finish = gate();
  const queue = await createFunction(t, ({ steps }) => steps.run('mail', () => (started.open(), finish)));
  const id = await queue.trigger();
  await started;
  for (const key of ['a', 'b']) await queue.client.signalStep(id, 'inbox', { key });
  finish.open();
  await queue.reach(id, 'succeeded');
  const report = await waitFor('the report', () => queue.errors[0]);
  assert.equal(report, `run ${id} (task "${queue.name}") succeeded with 2 messages that no wait took`);
});

test('wrong options are refused, and a plain handler has no steps', async () => {
  const app = new App(node.endpoint, { queue: 'shop' });
  for (const [options, message] of [
    [{ changed: ['a'] }, /changed needs durable/],
    [{ durable: true, changed: 'a' }, /changed must be a list/],
    [{ durable: { calls: [Date.now] } }, /a list of tasks or their names/],
    [{ durable: { call: ['a'] } }, /unknown option "call"/],
  ]) {
    assert.throws(() => app.task('a', options, String), message);
  }
  await assert.rejects(
    callHandler((job) => job.steps.sleep('a', 1)),
    /the option durable/,
  );
});

test('callHandler runs a function once, with the given signals and calls', async () => {
  const app = new App(node.endpoint, { queue: 'agents' });
  const ask = app.task('ask', { resultSchema: z.coerce.date() }, assert.fail);
  let starts = 0;
  const agent = app.task('agent', { durable: { calls: [ask, 'search', 'book'] } }, async (first, { steps }) => {
    starts++;
    const seen = [await steps.run('double', (number) => number * 2, first)];
    await steps.sleep('rest', '30d');
    for (let turn = 0; ; turn++) {
      const ms = await steps.wait(`message-${turn}`, { signal: 'inbox', timeout: '1h' }).catch((error) => error);
      if (ms instanceof WaitTimedOut) break;
      seen.push((await steps.call(`ask-${turn}`, ask, ms)).getTime());
    }
    seen.push(await steps.all([steps.call('find', 'search'), steps.run('count', () => seen.length)]));
    seen.push(await steps.call('room', 'book').catch(({ why }) => why));
    seen.push(await steps.wait('approve'), await steps.wait('publish').catch(({ why }) => why));
    return seen;
  });
  const signals = { inbox: Object.freeze([7, 8]), approve: ['ann'], publish: new Error('too long') };
  const calls = { ask: (ms) => new Date(ms), search: 'found', book: () => Promise.reject(new PermanentError('full')) };
  assert.deepEqual(await callHandler(agent, 3, { signals, calls }), [
    6,
    7,
    8,
    ['found', 3],
    'full',
    ['ann'],
    'too long',
  ]);
  assert.equal(starts, 1);
});

test('callHandler throws for a step without an answer, and the function cannot catch that', async () => {
  const run = (step, fields) =>
    callHandler(({ steps }) => step(steps).catch(String), null, { durable: true, ...fields });
  const broken = new Error('broken');
  const fail = () => Promise.reject(broken);
  for (const [step, fields, cause] of [
    [(steps) => steps.wait('a'), {}, /needs a signal for "a"/],
    [(steps) => steps.wait('a', { signal: 'inbox' }), { signals: { inbox: 1 } }, /must be a list/],
    [(steps) => steps.call('a', 'ship'), {}, /needs a result for "ship"/],
    [(steps) => steps.call('a', 'ship'), { calls: { ship: fail } }, /^broken$/],
    [(steps) => steps.run('a', fail), {}, /^broken$/],
  ]) {
    const error = await run(step, fields).then(assert.fail, (error) => error);
    assert.equal(error.message, 'step "a"');
    assert.match(error.cause.message, cause);
  }
  const app = new App(node.endpoint, { queue: 'agents' });
  const undeclared = app.task('undeclared', { durable: true }, (_, { steps }) => steps.call('a', 'ship'));
  await assert.rejects(callHandler(undeclared, null, { calls: { ship: 1 } }), ({ cause }) =>
    cause.message.includes('not in durable.calls'),
  );
});

test('Throttled wins over a plain release, among the members of all and in an AggregateError', async () => {
  const errors = [new Release(5), new Throttled(60)];
  const fail = (index) => Promise.reject(errors[index]);
  for (const handler of [
    ({ steps }) => steps.all([steps.run('a', fail, 0), steps.run('b', fail, 1)]),
    ({ steps }) => steps.run('a', () => Promise.any([fail(0), fail(1)])),
  ]) {
    await assert.rejects(callHandler(handler, null, { durable: true }), { name: 'Throttled', delay: 60 });
  }
  assert.throws(() => new Throttled(), /the delay of Throttled/);
});

test('a step that has left the code, or is new, hides no line of the log', async (t) => {
  const queue = await createQueue(t, node.endpoint, { durable: {} });
  let isOld = true;
  const handler = async ({ steps, log }) => {
    log('start');
    await steps.run('first', () => 1);
    if (!isOld) await steps.run('edit-new', () => log('new body'));
    log('middle');
    await steps.run('second', () => 2);
    if (isOld) {
      await steps.run('edit-old', () => 3);
      isOld = false;
      throw new Release();
    }
    log('end');
  };
  queue.work(undefined, { register: (worker) => worker.default(handler, { durable: true, changed: ['edit-*'] }) });
  const { id } = await queue.reach(await queue.trigger(), 'succeeded');
  const text = await waitFor('the log', async () => {
    const found = (await queue.client.runLogs(id)).items.map((line) => line.text).join('');
    return found.endsWith('end\n') && found;
  });
  assert.equal(text, 'start\nmiddle\nnew body\nend\n');
});

test('steps that overlap or are not awaited fail only their run, and no body starts', async (t) => {
  const mistakes = [
    [(run) => Promise.all([run('a'), run('b')]), /step "a" overlaps step "b".*steps.all instead of Promise.all/],
    [(run) => Promise.allSettled([run('a'), run('b')]), /overlaps/],
    [(run) => void run('a'), /ended before step "a"/],
    [(run) => (run('a'), run('b')), /step "b" overlaps step "a"/],
    [(run) => void run('a').then(String), /ended before step "a"/],
    [(run) => ['a', 'b'].forEach(async (name) => await run(name)), /step "a"/],
    [(run, steps) => steps.all(['a', 'b'].map(async (name) => run(name))), /steps.all takes one list/],
    [(run, steps) => steps.all([run('a'), steps.sleep('b', 1)]), /steps.all takes one list/],
  ];
  const body = t.mock.fn();
  const queue = await createFunction(t, ({ payload, steps }) =>
    mistakes[payload][0]((name) => steps.run(name, body), steps),
  );
  for (const [index, [, message]] of mistakes.entries()) {
    const { attempts } = await queue.reach(await queue.trigger(index), 'failed');
    assert.match(attempts[0].error, message);
    assert.equal(attempts.length, 1);
  }
  assert.equal(body.mock.callCount(), 0);
});

test('a body that loses a race is stored if the function ends, and in doubt if it goes on', async (t) => {
  const queue = await createFunction(t, async ({ payload: goesOn, steps }) => {
    const started = gate();
    await Promise.race([steps.run('slow', () => (started.open(), setImmediate(1))), started]);
    if (goesOn) await steps.run('next', () => 2);
  });
  for (const goesOn of [false, true]) {
    const { id, attempts } = await queue.reach(await queue.trigger(goesOn), 'failed');
    assert.match(attempts[0].error, /(ended before|overlaps) step "slow"/);
    assert.deepEqual(await queue.stored(id), [['slow', goesOn ? 'in doubt' : 1]]);
  }
});

test('a loop that catches every error does not block the worker, and a replay ignores a negative sleep', async (t) => {
  let minutes = 0;
  const queue = await createFunction(t, async ({ steps }) => {
    for (let turn = 0; ; turn++) {
      if (!(await steps.sleep(`rest-${turn}`, { minutes: minutes-- }).catch(String))) return turn;
    }
  });
  assert.equal((await queue.reach(await queue.trigger(), 'succeeded')).output, 0);
});

test('a long reason is the same in a replay, and a failed attempt has the stack of its body', async (t) => {
  const reasons = [];
  const fail = () => Promise.reject(new PermanentError('€'.repeat(3000)));
  const chargeCard = () => JSON.parse('{');
  const handler = async ({ steps }) => {
    await steps.run('coupon', fail).catch(({ why }) => reasons.push(why));
    await steps.sleep('rest', 0);
    await steps.run('charge', chargeCard);
  };
  const queue = await createFunction(t, handler, {}, ONCE);
  assert.match((await queue.reach(await queue.trigger(), 'failed')).stack, /SyntaxError.*at chargeCard/s);
  assert.deepEqual(reasons, Array(2).fill(`${'€'.repeat(680)} … ${'€'.repeat(680)}`));
});

test('a drain releases a function at its next step, and stores no result of a body that it has cut short', async (t) => {
  const started = [gate(), gate()];
  const stopped = gate();
  const handler = async ({ payload, steps, signal }) => {
    await steps.run('first', async () => {
      started[payload].open();
      await (payload ? aborted(signal).then(stopped.open) : stopped);
      return 1;
    });
    await steps.run('second', () => 2);
  };
  const queue = await createFunction(t, handler, { concurrency: 2, drainTimeout: 0 });
  const ids = [await queue.trigger(0), await queue.trigger(1)];
  await Promise.all(started);
  queue.worker.drain();
  await queue.stopped;
  for (const id of ids) assert.equal((await queue.client.getRun(id)).state, 'pending');
  assert.deepEqual(await Promise.all(ids.map(queue.stored)), [[['first', 1]], [['first', 'in doubt']]]);
});

test('runs share a request, and one that makes it invalid fails alone', async (t) => {
  const sizes = [];
  let bodies = 0;
  const proxy = await startProxy(node.endpoint, async ({ url, body }, forward) => {
    if (!url.endsWith('/steps')) return forward();
    sizes.push(JSON.parse(body).runs.length);
    await waitFor('all bodies', () => bodies === 4);
    return body.includes('poison') ? problem(400, 'invalid_json') : forward();
  });
  const handler = ({ payload, steps }) => steps.run('echo', () => (bodies++, payload));
  const queue = await createFunction(t, handler, { endpoints: proxy.endpoint, concurrency: 4 });
  const first = await queue.trigger('first');
  await waitFor('the first request', () => sizes.length);
  const [bad, ...good] = await Promise.all(['poison', 'a', 'b'].map((payload) => queue.trigger(payload)));
  assert.match((await queue.reach(bad, 'failed')).attempts[0].error, /step "echo": invalid_json/);
  const runs = await Promise.all([first, ...good].map((id) => queue.reach(id, 'succeeded')));
  assert.deepEqual(
    runs.map(({ output }) => output),
    ['first', 'a', 'b'],
  );
  assert.deepEqual(sizes, [1, 3, 1, 1, 1]);
});

test('all runs 16 bodies at a time, and may have more failures than one request holds', async (t) => {
  let running = 0;
  let most = 0;
  async function fail() {
    most = Math.max(most, ++running);
    await setImmediate();
    running--;
    throw new PermanentError('no');
  }
  const queue = await createFunction(t, ({ steps }) =>
    steps.all(Array.from({ length: 251 }, (_, index) => steps.run(`s${index}`, fail))).catch(({ step }) => step),
  );
  const { id, output } = await queue.reach(await queue.trigger(), 'succeeded');
  const { items } = await queue.client.listSteps(id, { step: 's250' });
  assert.deepEqual([output, most, items[0].handled], ['s0', 16, true]);
});
