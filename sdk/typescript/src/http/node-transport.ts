// Sends requests with `node:http`, at a third of the processor time of `fetch`. Loading it must load no Node.js module.
import type * as Http from 'node:http';

import { BodyBuffer, NotSentError, type Transport } from './transport.js';

type Module = Pick<typeof Http, 'Agent' | 'request'>;

/** Idle connections close before most servers would close them. They do not keep the process alive. */
const agentOptions: Http.AgentOptions = { keepAlive: true, timeout: 4000 };
const CONNECT_TIMEOUT_MS = 10_000;
const IP_ADDRESS = /^[\d.]+$|:/;
const DISPATCHERS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));

/** By scheme. All clients share these, as they would share the connections of `fetch`. */
const transports = new Map<string, Transport>();

/** Changes how this thread connects. It must come before the thread's first request. */
export function configureConnections(options: Http.AgentOptions): void {
  Object.assign(agentOptions, options);
}

/**
 * Returns nothing if the request must go through `fetch`: in another runtime, or if the program has replaced `fetch`
 * or configured it, as mocks, proxies and tracing do.
 */
export function defaultNodeTransport(endpoint: string): Transport | undefined {
  if (!globalThis.process?.getBuiltinModule || !isPlainFetch(globalThis.fetch)) return undefined;
  for (const key of DISPATCHERS) {
    const dispatcher = Reflect.get(globalThis, key) as object | undefined;
    if (dispatcher && !isPlainDispatcher(dispatcher)) return undefined;
  }
  const scheme = endpoint.startsWith('https:') ? 'https' : 'http';
  if (!transports.has(scheme)) {
    const module = process.getBuiltinModule(scheme) as Module;
    transports.set(scheme, nodeTransport(module, new module.Agent(agentOptions)));
  }
  return transports.get(scheme);
}

/** Returns a transport that trusts only the CAs in a file. Node's `fetch` has no option for that. */
export async function privateCaTransport(caFile: string): Promise<Transport> {
  const [https, { readFileSync }] = await Promise.all([import('node:https'), import('node:fs')]);
  const ca = readFileSync(caFile, 'utf8');
  if (!ca.includes('-----BEGIN CERTIFICATE-----')) throw new TypeError(`${caFile} has no PEM certificate`);
  return nodeTransport(https, new https.Agent({ ...agentOptions, ca }));
}

/** Returns a test that looks at each object only once. */
function remembered(test: (value: object) => boolean): (value: object) => boolean {
  const results = new WeakMap<object, boolean>();
  return (value) => results.get(value) ?? (results.set(value, test(value)).get(value) as boolean);
}

const isNodesOwn = remembered((fetch) => /internal\/deps\/undici/.test(Function.prototype.toString.call(fetch)));
const isPlainFetch = (fetch: unknown): boolean => typeof fetch === 'function' && isNodesOwn(fetch);

/** Node.js installs an `Agent` without options when something first uses `fetch`. Anything else is the program's. */
const isPlainDispatcher = remembered((dispatcher) => {
  // Node.js 26 keeps this under the first key, for the dispatcher under the second.
  if (dispatcher.constructor?.name === 'Dispatcher1Wrapper') return true;
  const field = (name: string): unknown => {
    const key = Object.getOwnPropertySymbols(dispatcher).find(({ description }) => description === name);
    return key && Reflect.get(dispatcher, key);
  };
  const options = field('options');
  return (
    dispatcher.constructor?.name === 'Agent' &&
    Reflect.get(dispatcher, 'dispatch') === Object.getPrototypeOf(dispatcher).dispatch &&
    Object(field('factory')).name === 'defaultFactory' &&
    options !== undefined &&
    Object.values(Object(options)).every((value) => value === undefined || value === Infinity)
  );
});

function nodeTransport(module: Module, agent: Http.Agent): Transport {
  return ({ endpoint, target, method, headers: given, body }, cancellation) =>
    new Promise((resolve, reject) => {
      const { protocol, hostname, port, pathname } = new URL(endpoint);
      // With a string as the body, Node would encode the headers' bytes as UTF-8 again.
      const content = body === undefined ? undefined : Buffer.from(body);
      // Some firewalls refuse a request without a user agent. This one is that of `fetch`.
      const headers: Http.OutgoingHttpHeaders = { 'user-agent': 'node', ...given };
      if (content) headers['content-length'] = content.length;
      const host = hostname.startsWith('[') ? hostname.slice(1, -1) : hostname;
      const path = pathname === '/' ? target : pathname + target;
      const request = module.request({ host, port, path, method, headers, agent });
      let isConnecting = false;
      let connectTimer: NodeJS.Timeout | undefined;
      const fail = (cause: unknown): void => {
        clearTimeout(connectTimer);
        reject(isConnecting ? new NotSentError('cannot connect', { cause }) : cause);
        request.destroy();
      };
      cancellation.onCancel = fail;
      request.on('error', fail);
      request.on('socket', (socket) => {
        if (!socket.connecting) return;
        isConnecting = true;
        const startTimer = (): void => {
          if (request.destroyed) return;
          connectTimer = setTimeout(
            () => fail(new Error(`no connection in ${CONNECT_TIMEOUT_MS} ms`)),
            CONNECT_TIMEOUT_MS,
          );
        };
        if (IP_ADDRESS.test(host)) startTimer();
        else socket.once('lookup', startTimer);
        socket.once(protocol === 'https:' ? 'secureConnect' : 'connect', () => {
          clearTimeout(connectTimer);
          isConnecting = false;
        });
      });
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
