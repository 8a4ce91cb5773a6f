// The entry point of the lease thread. It runs no application code, so nothing can block its heartbeats. It ends with
// the process.
import { readFileSync } from 'node:fs';
import type { Agent } from 'node:https';
import { parentPort, workerData, type MessagePort } from 'node:worker_threads';

import { Operations } from '../generated/operations.js';
import { hostOf, refresh } from '../http/addresses.js';
import { DEFAULT_BACK_OFFS } from '../http/call.js';
import { moduleFor, nodeTransport } from '../http/node-transport.js';
import { Sender } from '../http/sender.js';
import type { Clients } from './claimer.js';
import { LeaseKeeper } from './keeper.js';
import { LogSender } from './log-sender.js';
import type { FromThread, ThreadData, ToThread } from './messages.js';

/** A connection outlasts the longest time between two heartbeats, which is 20 s. */
const IDLE_MS = 25_000;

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

function createClients(): Clients {
  const { tokenFile } = settings;
  let token = hasTokenFunction ? askForToken : settings.token;
  // An asynchronous read would wait for the handlers' calls in libuv's threads.
  if (tokenFile !== undefined) token = () => readFileSync(tokenFile, 'utf8');
  const sender = new Sender({ ...settings, token, tokenFile: undefined }, nodeTransport);
  return {
    retrying: new Operations(sender.forOperations(() => ({ maxBackOffs: DEFAULT_BACK_OFFS }))),
    once: new Operations(sender.forOperations(() => ({ mayRetry: false }))),
  };
}

for (const endpoint of settings.endpoints) {
  const url = new URL(endpoint);
  // Each thread has global agents of its own.
  (moduleFor(url).globalAgent as Agent).options.timeout = IDLE_MS;
  // A failover needs the addresses of the other nodes too.
  void refresh(hostOf(url));
}

// Logs have a client of their own, so that their failures do not turn heartbeats away from a node. Results must
// not wait for their retries.
const keeper = new LeaseKeeper(createClients(), new LogSender(createClients().once, data, post), data, post);
port.on('message', (message: ToThread) => {
  if (message.type === 'token') onToken.splice(0).forEach((settle) => settle(message));
  else keeper.receive(message);
});
