// Is only compiled. It must have no errors but those that it expects.
import { App, callHandler, type Job, type RunningJob } from 'campanile';
import pg from 'pg';
import { z } from 'zod';

type Same<A, B> = [A] extends [B] ? ([B] extends [A] ? (0 extends 1 & A ? false : true) : false) : false;
declare function typeOf<Actual>(value: Actual): { is<Expected>(proof: Same<Actual, Expected>): void };

interface Order {
  id: number;
  note?: string;
  lines: { sku: string; parts: Order[] }[];
}
const order: Order = { id: 1, lines: [] };
const app = new App(undefined, { queue: 'shop' });

const plain = app.task('plain', async (order: Order) => ({ id: order.id, sent: new Date() }));
typeOf(await (await plain.enqueue(order, { delay: { minutes: 15 } })).result()).is<{ id: number; sent: string }>(true);
typeOf(await callHandler(plain, order)).is<{ id: number; sent: string }>(true);
await plain.enqueueMany([order], { at: new Date(), each: ({ id }) => ({ idempotencyKey: `order-${id}` }) });
// @ts-expect-error: a field of the wrong type
await plain.enqueue({ id: '1', lines: [] });
// @ts-expect-error: a misspelt field
await plain.enqueue({ id: 1, lines: [], notes: '' });
// @ts-expect-error: a missing field
await plain.enqueueMany([{ id: 1 }]);
// @ts-expect-error: a missing payload
await plain.enqueue();
// @ts-expect-error: a wrong payload in a test
await callHandler(plain, { id: 1 });
// @ts-expect-error: a misspelt part of a duration
await plain.enqueue(order, { delay: { minute: 15 } });

const pool = new pg.Pool();
new App(undefined, { name: 'shop', queue: 'shop', outbox: pool });
for (const tx of [await pool.connect(), new pg.Client()]) {
  // @ts-expect-error: the job has no run yet
  await (await plain.enqueue(order, { tx, delay: '5m', idempotencyKey: 'a' })).result();
  await plain.enqueueMany([order], { tx, each: ({ id }) => ({ idempotencyKey: `order-${id}` }) });
  // @ts-expect-error: no request is sent
  await plain.enqueue(order, { tx, timeout: 5 });
}

const withOptions = app.task('options', { retry: { initial: 5 }, payload: order }, (order: Order) => order.note);
typeOf(await (await withOptions.enqueue(order)).result()).is<string | null>(true);
// @ts-expect-error: a field of the wrong type
await withOptions.enqueue({ id: '1', lines: [] });

const dated = app.task('dated', ({ at }: { at: Date }) => at.getTime());
// @ts-expect-error: without a schema, the handler would get a string
await dated.enqueue({ at: new Date() });

const recurring = app.task('recurring', { cron: '0 6 * * *' }, () => undefined);
typeOf(await (await recurring.enqueue()).result()).is<null>(true);
// @ts-expect-error: the handler takes no payload
await recurring.enqueue({ delay: '1h' });

const schema = z.object({ to: z.string(), at: z.iso.datetime().transform((text) => new Date(text)) });
const resultSchema = z.object({ sent: z.coerce.date<Date>(), count: z.number() });
const checked = app.task('checked', { schema, resultSchema }, async (mail) => {
  typeOf(mail).is<{ to: string; at: Date }>(true);
  return { sent: mail.at, count: 1 };
});
typeOf(await (await checked.enqueue({ to: 'ann', at: '' })).result()).is<{ sent: Date; count: number }>(true);
typeOf(
  await app
    .task('length', { schema }, ({ to }) => to.length)
    .run('r1')
    .result(),
).is<number>(true);
// @ts-expect-error: a misspelt field
await checked.enqueue({ too: 'ann', at: '' });
// @ts-expect-error: the result does not match its schema
app.task('result', { schema, resultSchema }, () => ({ sent: new Date(), count: '1' }));
// @ts-expect-error: the handler does not match its schema
app.task('handler', { schema }, (order: Order) => order.id);
// @ts-expect-error: a misspelt option
app.task('option', { retry: { attempts: 3 } }, () => 1);

typeOf(await callHandler((job: Job<{ n: number }>) => job.payload.n, { n: 1 })).is<number>(true);
typeOf(await callHandler((job: Job<null, { page: number }>) => job.saveCheckpoint({ page: 1 }), null)).is<null>(true);
typeOf(await callHandler((job: RunningJob<null>) => job.log('a'), null)).is<null>(true);
typeOf<'log' extends keyof Job ? 'breaks hand-written jobs' : 'fine'>('fine').is<'fine'>(true);

declare function charge(total: number, currency: 'eur' | 'usd', key: string): Promise<{ at: Date }>;
declare function convert(currency: 'eur' | 'usd', order: Order): number;
declare function round(total: number, digits?: number): number;
const durable = { calls: [plain, checked, recurring, 'elsewhere'] };
const fulfil = app.task('fulfil', { durable, changed: ['a'] }, async (order: Order, { steps }) => {
  typeOf(await steps.run('a', charge, 5, 'eur')).is<{ at: string }>(true);
  typeOf(await steps.run('a', convert, 'eur', { id: 1, lines: [] })).is<number>(true);
  typeOf(await steps.run('a', round, 1.5, 0)).is<number>(true);
  typeOf(await steps.run('a', Date.now)).is<number>(true);
  typeOf(await steps.run('a', async () => {})).is<null>(true);
  typeOf(await steps.run('a', (key) => key)).is<string>(true);
  typeOf(await steps.run('a', (id) => id, order.id)).is<number>(true);
  typeOf(await steps.run('a', (id, key) => ({ id, key }), order.id)).is<{ id: number; key: string }>(true);
  // @ts-expect-error: a wrong argument
  await steps.run('a', charge, '5', 'eur');
  // @ts-expect-error: a missing argument
  await steps.run('a', charge, 5);
  // @ts-expect-error: the key would be the digits
  await steps.run('a', round, 1.5);
  // @ts-expect-error: the key would be one of the numbers
  await steps.run('a', Math.max, 1, 2);

  await steps.sleep('a', { hours: 1 });
  typeOf(await steps.wait('a', { timeout: '1d', prompt: 'Ship it?', data: order })).is<unknown>(true);
  typeOf(await steps.wait<boolean>('a')).is<boolean>(true);

  typeOf(await steps.call('a', checked, { to: 'ann', at: '' })).is<{ sent: Date; count: number }>(true);
  typeOf(await steps.call('a', recurring)).is<null>(true);
  typeOf(await steps.call('a', 'elsewhere', 1)).is<unknown>(true);
  // @ts-expect-error: a missing field
  await steps.call('a', plain, { id: 1 });
  // @ts-expect-error: a missing payload
  await steps.call('a', plain);

  const both = await steps.all([steps.run('a', charge, 5, 'eur'), steps.call<boolean>('b', 'elsewhere')]);
  typeOf(both).is<[{ at: string }, boolean]>(true);
  typeOf(await steps.all(order.lines.map(({ sku }) => steps.run(sku, () => sku)))).is<string[]>(true);
  // @ts-expect-error: only bodies and calls run in parallel
  await steps.all([steps.sleep('a', 1)]);
  // @ts-expect-error: the async function would start the step by itself
  await steps.all(order.lines.map(async ({ sku }) => steps.run(sku, () => sku)));
  return steps.call('a', plain, order);
});
typeOf(await (await fulfil.enqueue(order)).result()).is<{ id: number; sent: string }>(true);
const direct = app.task('direct', { durable: true }, (order: Order, job) => job.steps.run('a', convert, 'eur', order));
typeOf(await direct.run('r1').result()).is<number>(true);
app.worker().task('other', (job) => job.steps.sleep('a', 1), { durable: true, changed: ['a'] });
