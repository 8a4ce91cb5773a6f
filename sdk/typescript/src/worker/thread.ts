// The entry point of the lease thread. It runs no application code, so nothing can block its heartbeats. It ends with
// the process.
import { parentPort, workerData, type MessagePort } from 'node:worker_threads';

import { Operations } from '../generated/operations.js';
import { buildCall } from '../http/call.js';
import { defaultNodeTransport } from '../http/node-transport.js';
import { Sender } from '../http/sender.js';
import { LeaseKeeper } from './keeper.js';
import type { FromThread, ThreadData, ToThread } from './messages.js';

const port = parentPort as MessagePort;
const { settings, hasTokenFunction, ...keeperSettings } = workerData as ThreadData;
const post = (message: FromThread): void => port.postMessage(message);

/** Settles the latest request for a token. The sender has given up on any earlier one. */
let onToken: ((reply: { token?: string; error?: string }) => void) | undefined;

function askForToken(): Promise<string> {
  return new Promise((resolve, reject) => {
    onToken = ({ token, error }) => (error === undefined ? resolve(token as string) : reject(new Error(error)));
    post({ type: 'needToken' });
  });
}

const sender = new Sender(hasTokenFunction ? { ...settings, token: askForToken } : settings);
const client = new Operations(async (operation, names, body, options) => {
  const call = buildCall(settings, operation, names, body, options);
  // This thread's claims carry results, which must not wait for a claim's retries.
  return sender.send({ ...call, mayRetry: operation.id !== 'claim' }) as Promise<never>;
});
const keeper = new LeaseKeeper(client, keeperSettings, post);
port.on('message', (message: ToThread) => (message.type === 'token' ? onToken?.(message) : keeper.receive(message)));
// Node loads its HTTP client on first use, which must not delay the first heartbeat.
if (!defaultNodeTransport(settings.endpoints[0] as string)) new Headers();
post({ type: 'ready' });
