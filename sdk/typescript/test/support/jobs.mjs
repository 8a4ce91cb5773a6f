// A queue with one task, and workers for it.
import { Client, Worker } from 'campanile';

import { waitFor } from './node.mjs';

export const ONCE = { retry: { max_attempts: 1 } };
let queues = 0;

/** Returns a promise with its `resolve` as `open`. */
export function gate() {
  const { promise, resolve } = Promise.withResolvers();
  return Object.assign(promise, { open: resolve });
}

/** Returns the list to which the SDK's warnings go during the test `t`. */
export function collectWarnings(t) {
  const warnings = [];
  t.mock.method(process, 'emitWarning', (message) => warnings.push(message));
  return warnings;
}

export function aborted(signal) {
  return new Promise((resolve) => (signal.aborted ? resolve() : signal.addEventListener('abort', resolve)));
}

/** Runs a worker of an app until the test ends, and returns the list to which its errors go. */
export function work(t, app, options) {
  const errors = [];
  const worker = app.worker({ signals: [], onError: ({ message }) => errors.push(message), ...options });
  const stopped = worker.run();
  t.after(() => (worker.drain(), stopped));
  return errors;
}

/** Creates a task for the test `t`. The task and its queue have the same name. */
export async function createQueue(t, endpoint, definition = {}, clientOptions = {}) {
  const client = new Client(endpoint, clientOptions);
  const name = `q${++queues}`;
  await client.putTask(name, { queue: name, retry: { initial: '10ms' }, ...definition });
  const errors = [];
  return {
    client,
    name,
    errors,
    trigger: async (payload, options) => (await client.trigger(name, payload, options)).run,
    /** Waits until the run is in this state, and returns it. */
    reach: (id, state) =>
      waitFor(`${id} to be ${state}`, async () => {
        const run = await client.getRun(id);
        return run.state === state && run;
      }),
    /** Runs a worker until the test ends. `handler` becomes the default handler. */
    work(handler, { endpoints = endpoint, register, ...options } = {}) {
      const onError = (error) => errors.push(error.message);
      const worker = new Worker(endpoints, { queues: [name], signals: [], onError, drainTimeout: 1, ...options });
      if (handler) worker.default(handler);
      register?.(worker);
      const stopped = worker.run();
      t.after(() => (worker.drain(), stopped));
      return { worker, stopped };
    },
  };
}
