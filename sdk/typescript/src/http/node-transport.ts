// Sends requests with `node:http` and `node:https`. `campanile/client` needs this module for `ca`, so loading it must
// load no Node.js module.
import type * as Http from 'node:http';
import type { Socket } from 'node:net';

import { hostOf, lookup } from './addresses.js';
import { openCaFile } from './ca-file.js';
import {
  BodyBuffer,
  NotSentError,
  type Cancellation,
  type HttpRequest,
  type HttpResponse,
  type Transport,
} from './transport.js';

const CONNECT_TIMEOUT_MS = 10_000;
/** How long an idle connection stays open, unless the global agent has a time for that. */
const IDLE_MS = 5000;
/** Some firewalls refuse a request without a user agent. This one is that of `fetch`. */
const USER_AGENT = 'node';

/** Returns a transport that trusts only the CAs in a file, and uses no proxy. */
export function privateCaTransport(caFile: string, directory: string): Transport {
  const { Agent, globalAgent } = process.getBuiltinModule('node:https');
  const currentCa = openCaFile(caFile, directory);
  const agent = new Agent({ keepAlive: true, timeout: globalAgent.options?.timeout || IDLE_MS });
  agent.createConnection = (given, ...rest) => {
    const ca = currentCa();
    // A resumed TLS session is not verified again, so its key includes the CAs.
    const options = { ...given, ca, _agentKey: `${Reflect.get(given, '_agentKey')}:${ca}` };
    return Agent.prototype.createConnection.call(agent, options, ...rest);
  };
  return (request, cancellation) => nodeTransport(request, cancellation, agent);
}

export function moduleFor({ protocol }: URL): Pick<typeof Http, 'globalAgent' | 'request'> {
  return process.getBuiltinModule(protocol === 'https:' ? 'node:https' : 'node:http');
}

/** Without `agent`, this uses the global one, which has the program's proxy settings. */
export function nodeTransport(
  { endpoint, target, method, headers: given, body }: HttpRequest,
  cancellation: Cancellation,
  agent?: Http.Agent,
): Promise<HttpResponse> {
  return new Promise((resolve, reject) => {
    const url = new URL(endpoint);
    // With a string as the body, Node would encode the headers' bytes as UTF-8 again.
    const content = body === undefined ? undefined : Buffer.from(body);
    const headers: Http.OutgoingHttpHeaders = { 'user-agent': USER_AGENT, ...given };
    if (content) headers['content-length'] = content.length;
    const path = url.pathname === '/' ? target : url.pathname + target;
    const module = moduleFor(url);
    const request = module.request({ host: hostOf(url), port: url.port, path, method, headers, agent, lookup });
    let isConnected = false;
    const fail = (cause: unknown): void => {
      reject(isConnected ? cause : new NotSentError('cannot connect', { cause }));
      request.destroy();
    };
    cancellation.onCancel = (reason) => {
      closeIdleConnections(agent ?? module.globalAgent, request);
      fail(reason);
    };
    request.on('error', fail);
    request.on('socket', (socket) => awaitConnection(socket, url, () => (isConnected = true)));
    request.on('response', (response) => {
      const received = new BodyBuffer();
      response.on('error', fail);
      response.on('data', (chunk: Uint8Array) => {
        try {
          received.add(chunk);
        } catch (error) {
          fail(error);
        }
      });
      response.on('end', () => {
        const { 'content-type': contentType, 'retry-after': retryAfter } = response.headers;
        resolve({ status: response.statusCode ?? 0, contentType, retryAfter, body: received.bytes() });
      });
    });
    request.end(content);
  });
}

/** Calls `onConnected` once a socket can send, or destroys it if that takes too long after its name's lookup. */
function awaitConnection(socket: Socket, url: URL, onConnected: () => void): void {
  if (!socket.connecting) return onConnected();
  let timer: NodeJS.Timeout | undefined;
  const startTimer = (): void => {
    if (socket.destroyed) return;
    timer = setTimeout(
      () => socket.destroy(new Error(`no connection in ${CONNECT_TIMEOUT_MS} ms`)),
      CONNECT_TIMEOUT_MS,
    );
  };
  if (process.getBuiltinModule('node:net').isIP(hostOf(url))) startTimer();
  else socket.once('lookup', startTimer);
  socket.once('close', () => clearTimeout(timer));
  socket.once(url.protocol === 'https:' ? 'secureConnect' : 'connect', () => {
    clearTimeout(timer);
    onConnected();
  });
}

/** What has silenced a request's connection, such as a NAT that was reset, may have silenced its endpoint's others. */
function closeIdleConnections({ sockets = {}, freeSockets }: Http.Agent, { socket }: Http.ClientRequest): void {
  for (const [name, busy] of Object.entries(sockets)) {
    if (busy?.includes(socket as Socket)) for (const idle of freeSockets[name] ?? []) idle.destroy();
  }
}
