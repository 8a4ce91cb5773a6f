// For `campanile chaos`: `books.js reset` empties the shop, and `books.js check` fails unless its books balance.
import { rmSync } from 'node:fs';

import { app } from './shop.js';
import { values } from './store.js';

function check(): void {
  const all = values('payments').map((row) => JSON.parse(row) as { order: number; cents: number });
  const shipped = values('parcels').map(Number);
  for (const order of new Set([...all.map((payment) => payment.order), ...shipped])) {
    const payments = all.filter((payment) => payment.order === order).map((payment) => payment.cents);
    const parcels = Number(shipped.includes(order));
    const mails = values('outbox').filter((mail) => mail.endsWith(`Order ${order} is on its way`)).length;
    // A retry of a refunded order charges it again, so only the sum counts.
    const paid = payments.reduce((sum, cents) => sum + cents, 0);
    if (paid !== Math.max(1, ...payments) * parcels || mails !== parcels) {
      console.error(`order ${order} has the payments [${payments.join(', ')}], ${parcels} parcels and ${mails} mails`);
      process.exitCode = 1;
    }
  }
}

if (process.argv[2] === 'reset') {
  rmSync('data', { recursive: true, force: true });
  await app.sync();
} else {
  check();
}
