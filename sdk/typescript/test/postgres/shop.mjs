// The processes that tests/typescript/test_typescript_outbox.py kills.
//
//     node shop.mjs DATABASE setup | work | order FIRST
import { App, OUTBOX_TABLE } from 'campanile';
import pg from 'pg';

const [connectionString, command, first] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString });
const app = new App(undefined, { name: 'shop', queue: 'shop', outbox: pool });
const receipt = app.task('receipt', { retention: { runs: 10_000 } }, () => undefined);

const commands = {
  async setup() {
    await pool.query(`CREATE TABLE orders (id integer PRIMARY KEY); ${OUTBOX_TABLE}`);
    await app.sync();
  },
  work: () => app.worker({ concurrency: 8, lease: 5 }).run(),
  /** Places 30 orders, rolls back every third, and stays in the transaction of the last. */
  async order() {
    const tx = await pool.connect();
    for (let count = 1; ; count++) {
      const id = Number(first) + count;
      await tx.query('BEGIN');
      await tx.query('INSERT INTO orders VALUES ($1)', [id]);
      await receipt.enqueue(id, { tx, labels: { order: String(id) } });
      if (count === 30) break;
      await tx.query(count % 3 === 0 ? 'ROLLBACK' : 'COMMIT');
    }
    console.log('in a transaction');
    await new Promise(() => undefined);
  },
};

await commands[command]();
await pool.end();
