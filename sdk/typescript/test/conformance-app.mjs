// Does one thing with an app, as a script of tests/conformance describes it, and prints the result.
import { existsSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';

import { App, Worker } from 'campanile';

const validate = (value) => (typeof value === 'number' ? { value } : { issues: [{ message: 'not a number' }] });
const NUMBER = { '~standard': { version: 1, vendor: 'conformance', validate } };

class Charge {
  order = 7;
}
class Refund {
  order = 7;
}

/** Loads Zod only for the script that needs it. */
async function payments() {
  const { z } = await import('zod');
  return z.array(z.union([Charge, Refund].map((Kind) => z.object({ order: z.number() }).transform(() => new Kind()))));
}

function declare(app, { name, queue, every, former_names: formerNames, numbers, file }) {
  const options = { queue, formerNames, ...(every && { every: `${every}s` }), ...(numbers && { schema: NUMBER }) };
  app.task(name, options, async (_, job) => {
    while (file && !existsSync(file) && !job.cancelled) await setTimeout(20);
    return job.payload;
  });
}

async function triggerRounds(client, rounds) {
  const trigger = ({ task, payload, priority }) =>
    client.trigger(task, payload, { priority }).catch(({ message }) => ({ error: message }));
  const answers = [];
  for (const jobs of rounds) answers.push(...(await Promise.all(jobs.map(trigger))));
  return answers;
}

export async function runScript(endpoints, script) {
  const { name, tasks = [], force, dry_run: dryRun, move, removed, payloads, key: idempotencyKey } = script;
  const app = new App(endpoints, { name, queue: name });
  app.aroundEnqueue((call, next) => {
    for (const job of call.jobs) job.labels.via = 'middleware';
    return next();
  });
  app.aroundJob((job, next) => {
    if ('break' in job.labels && !job.isLastAttempt) throw new Error('the middleware failed');
    return next();
  });
  for (const declared of tasks) declare(app, declared);
  if (script.do === 'work') return app.worker({ drainTimeout: 0 }).run();
  if (script.do === 'work_plain') return new Worker(endpoints, { queues: [name] }).task(script.task, () => null).run();

  const task = (schema) => app.task(script.task, { schema }, String);
  const actions = {
    sync: () => app.sync({ force, dryRun, move, removed }),
    enqueue: async () => (await task().enqueueMany(payloads, { idempotencyKey })).map(({ id }) => id),
    corrupt: async () => (await task(await payments()).enqueue([new Refund()])).id,
    result: () => task().run(script.run).result(),
    trigger: () => triggerRounds(app.client, script.rounds),
  };
  try {
    console.log(JSON.stringify({ result: await actions[script.do]() }));
  } catch (error) {
    console.log(JSON.stringify({ error: error.message }));
  }
}
