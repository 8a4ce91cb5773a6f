// A shop's background jobs.
import { App, PermanentError, type Duration } from 'campanile';
import { z } from 'zod';

import { insertOnce, values } from './store.js';

export const app = new App(undefined, { name: 'shop', queue: 'shop' });

const Order = z.object({ id: z.number(), email: z.string(), cents: z.number().int() });
const Mail = z.object({ to: z.string(), subject: z.string() });
const Sale = z.object({ order: z.number(), email: z.string(), cents: z.number().int() });

export const sendMail = app.task('send-mail', { schema: Mail, retry: { max_attempts: 10 } }, ({ to, subject }, job) => {
  if (!to.includes('@')) throw new PermanentError(`"${to}" is not an address`);
  // A job can run twice. Its occurrence is the same both times.
  insertOnce('outbox', job.occurrence, `${to}: ${subject}`);
  return `sent to ${to}`;
});

const expireOrder = app.task('expire-order', { schema: Order }, async ({ id, email }) => {
  // A payment can race with this job, so the database decides.
  if (insertOnce('orders', id, 'expired') !== 'expired') return;
  await sendMail.enqueue({ to: email, subject: `Order ${id} has expired` }, { idempotencyKey: `expired-${id}` });
});

app.task('charge', { schema: Sale }, ({ order, cents }, job) => {
  // One call checks and writes, because two attempts can run at the same time.
  insertOnce('payments', job.occurrence, JSON.stringify({ order, cents }));
});

app.task('refund', { schema: Sale }, ({ order, cents }, job) => {
  insertOnce('payments', job.occurrence, JSON.stringify({ order, cents: -cents }));
});

app.task('ship', { schema: Sale }, async ({ order, email }) => {
  insertOnce('parcels', order, String(order));
  const mail = { to: email, subject: `Order ${order} is on its way` };
  await sendMail.enqueue(mail, { idempotencyKey: `shipped-${order}` });
});

export const countOrders = app.task('count-orders', { cron: '0 6 * * *', timeZone: 'Europe/Berlin' }, () => {
  const count = (state: string) => values('orders').filter((value) => value === state).length;
  return { paid: count('paid'), expired: count('expired') };
});

/** Returns the job that expires the order. */
export async function place(order: z.input<typeof Order>, payWithin: Duration) {
  const labels = { order: String(order.id) };
  const subject = `Please pay ${(order.cents / 100).toFixed(2)} for order ${order.id}`;
  await sendMail.enqueue({ to: order.email, subject }, { priority: 10, labels });
  return expireOrder.enqueue(order, { delay: payWithin, labels });
}

/** Returns false if the order has expired. */
export async function pay(id: number): Promise<boolean> {
  if (insertOnce('orders', id, 'paid') !== 'paid') return false;
  await app.client.cancelMatching({ task: expireOrder.name, run_labels: { order: String(id) } });
  return true;
}
