// The entry point of the lease thread. It runs no application code, so nothing can block its heartbeats. It ends with
// the process.
import { parentPort, workerData, type MessagePort } from 'node:worker_threads';

import { Client } from '../client.js';
import { defaultNodeTransport } from '../http/node-transport.js';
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

const { endpoints, ...options } = settings;
const client = new Client(endpoints, hasTokenFunction ? { ...options, token: askForToken } : options);
const keeper = new LeaseKeeper(client, keeperSettings, post);
port.on('message', (message: ToThread) => (message.type === 'token' ? onToken?.(message) : keeper.receive(message)));
// Node loads its HTTP client on first use, which must not delay the first heartbeat.
if (!defaultNodeTransport(endpoints[0] as string)) new Headers();
post({ type: 'ready' });
