// The entry point of the lease thread. It runs no application code, so nothing can block its heartbeats. It ends with
// the process.
import { parentPort, workerData, type MessagePort } from 'node:worker_threads';

import { Operations } from '../generated/operations.js';
import { buildCall } from '../http/call.js';
import { defaultNodeTransport } from '../http/node-transport.js';
import { Sender } from '../http/sender.js';
import { LeaseKeeper } from './keeper.js';
import { LogSender } from './log-sender.js';
import type { FromThread, ThreadData, ToThread } from './messages.js';

const port = parentPort as MessagePort;
const data = workerData as ThreadData;
const { settings, hasTokenFunction } = data;
const post = (message: FromThread): void => port.postMessage(message);

/** Each settles a request for a token. The first reply serves them all. */
const onToken: ((reply: { token?: string; error?: string }) => void)[] = [];

function askForToken(): Promise<string> {
  return new Promise((resolve, reject) => {
    onToken.push(({ token, error }) => (error === undefined ? resolve(token as string) : reject(new Error(error))));
    post({ type: 'needToken' });
  });
}

function createClient(): Operations {
  const sender = new Sender(hasTokenFunction ? { ...settings, token: askForToken } : settings);
  return new Operations(async (operation, names, body, options) => {
    const call = buildCall(settings, operation, names, body, options);
    // Results must not wait for the retries of a log request, or of the claim that carries them.
    return sender.send({ ...call, mayRetry: !['claim', 'append_logs'].includes(operation.id) }) as Promise<never>;
  });
}

// Logs have a client of their own, so that their failures do not turn heartbeats away from a node.
const keeper = new LeaseKeeper(createClient(), new LogSender(createClient(), data, post), data, post);
port.on('message', (message: ToThread) => {
  if (message.type === 'token') onToken.splice(0).forEach((settle) => settle(message));
  else keeper.receive(message);
});
// Node loads its HTTP client on first use, which must not delay the first heartbeat.
if (!defaultNodeTransport(settings.endpoints[0] as string)) new Headers();
post({ type: 'ready' });
