// A transactional outbox on PostgreSQL: an order and its job are committed together, and a relay enqueues the job.
import { setTimeout } from 'node:timers/promises';

import { App, CampanileError, type Task } from 'campanile';
import pg from 'pg';

const app = new App(undefined, { name: 'orders', queue: 'orders' });
const sendReceipt = app.task('send-receipt', ({ order, to }: { order: number; to: string }) => {
  console.log(`receipt for order ${order} to ${to}`);
});
const database = new pg.Client();

async function setup() {
  await database.query(`
    CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, customer text NOT NULL);
    CREATE TABLE IF NOT EXISTS outbox (
      key uuid PRIMARY KEY DEFAULT gen_random_uuid(), task text NOT NULL, payload json,
      send_at timestamptz NOT NULL DEFAULT now(), error text)`);
  await app.sync();
}

/** Call it inside the transaction. */
async function addToOutbox<Payload>(task: Task<Payload>, payload: NoInfer<Payload>) {
  await database.query('INSERT INTO outbox (task, payload) VALUES ($1, $2)', [task.name, JSON.stringify(payload)]);
}

async function order(customer: string) {
  await database.query('BEGIN');
  const { rows } = await database.query('INSERT INTO orders (customer) VALUES ($1) RETURNING id', [customer]);
  await addToOutbox(sendReceipt, { order: rows[0].id, to: customer });
  await database.query('COMMIT');
}

async function relay() {
  for (;;) {
    const { rows } = await database.query('SELECT * FROM outbox WHERE send_at <= now() ORDER BY send_at LIMIT 100');
    for (const { key, task, payload } of rows) {
      try {
        // After a crash between these two calls, the key gives the first job again.
        await app.client.trigger(task, payload, { idempotencyKey: key, idempotencyTtl: '7d' });
        await database.query('DELETE FROM outbox WHERE key = $1', [key]);
      } catch (error) {
        if (!(error instanceof CampanileError)) throw error;
        // A refused row must not block the others.
        const postpone = "UPDATE outbox SET send_at = now() + interval '1 minute', error = $2 WHERE key = $1";
        await database.query(postpone, [key, error.message]);
      }
    }
    if (rows.length === 0) await setTimeout(500);
  }
}

const work = () => app.worker().run();
const command = [setup, order, relay, work].find(({ name }) => name === process.argv[2]);
if (!command) throw new Error('usage: outbox.js setup | order CUSTOMER | relay | work');
await database.connect();
await command(process.argv[3]).finally(() => database.end());
