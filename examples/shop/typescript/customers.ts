// A day in the shop: one customer pays, one does not, and a newsletter goes out.
import { RunFailedError } from 'campanile';

import { app, countOrders, pay, place, sendMail } from './shop.js';

await app.sync();

await place({ id: 1, email: 'ann@example.org', cents: 1990 }, { minutes: 30 });
console.log('Ann has paid:', await pay(1));

const expiry = await place({ id: 2, email: 'bob@example.org', cents: 500 }, { seconds: 1 });
await expiry.result();
console.log('Bob has paid:', await pay(2));

for (const run of await sendMail.enqueueMany(['ann@example.org', 'nobody'].map((to) => ({ to, subject: 'News' })))) {
  try {
    console.log('Newsletter:', await run.result());
  } catch (error) {
    if (!(error instanceof RunFailedError)) throw error;
    console.log('Newsletter:', error.reason);
  }
}

const run = await countOrders.enqueue();
console.log('Orders:', await run.result());
