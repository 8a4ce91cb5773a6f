// A named app of release 0.5 with a durable function. `orders.py` describes its commands.
import { once } from 'node:events';

import { App, PermanentError, StepFailed } from 'campanile';

const app = new App(undefined, { name: 'orders', queue: 'orders' });
const options = { retry: { max_attempts: 1 }, retention: { age: '36500d' } };
const effect = (order, step, key) => console.log(`${order.id} ${step} ${key}`);

function charge(order, payment, key) {
  effect(order, 'charge', key);
  if (order.id === 2 && process.argv.includes('flaky')) throw new Error('connection reset');
  return payment;
}

function redeem(order, key) {
  effect(order, 'coupon', key);
  throw new PermanentError('expired');
}

const pack = app.task('pack', options, (order, job) => {
  effect(order, 'pack', job.occurrence);
  return `parcel-${order.id}`;
});

app.task('fulfil', { durable: { calls: [pack] }, ...options }, async (order, { steps }) => {
  // Its encoding is part of the keys of steps.
  const rates = { z: 1.0, é: 0.19, 10: 1e-7, 9: 1e21, '<😀>': -2.5, '\uff5e': 0 };
  const payment = await steps.run('charge', charge, order, { day: new Date('2020-01-02'), note: undefined, rates });
  let why = '';
  try {
    await steps.run('coupon', redeem, order);
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error;
    why = error.step;
  }
  const reserve = steps.run('reserve', (order, key) => effect(order, 'reserve', key), order);
  const [, parcel] = await steps.all([reserve, steps.call('pack', pack, order)]);
  await steps.sleep('rest', 0.01);
  const approver = await steps.wait('approve', { prompt: 'Ship it?', data: payment });
  const address = await steps.wait('address');
  await steps.run('mail', (order, _payment, _address, key) => effect(order, 'mail', key), order, payment, address);
  return [why, parcel, approver, address];
});

if (process.argv[2] === 'deploy') {
  console.log(...new Set(Object.values(await app.sync()).sort()));
} else {
  const worker = app.worker();
  const working = worker.run();
  await once(process.stdin.resume(), 'end');
  worker.drain();
  await working;
}
