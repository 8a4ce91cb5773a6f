// Chooses the cheapest way to send a request that the program's mocks, proxies and tracing still see: a connection of
// our own, `node:http` or `fetch`. Loading it must load no Node.js module.
import type * as Http from 'node:http';

import { openCaFile } from './ca-file.js';
import { awaitConnection, Connections, hostOf, USER_AGENT, type Connect } from './connections.js';
import { MAX_HEAD_BYTES } from './response-parser.js';
import { hasActiveSpan } from './trace.js';
import { BodyBuffer, NotSentError, type Transport } from './transport.js';

type Module = Pick<typeof Http, 'Agent' | 'request'>;

/** Idle connections close before most servers would close them. They do not keep the process alive. */
const agentOptions = { keepAlive: true, timeout: 4000 };
/** Tracing that does not replace `request` subscribes to one of these. */
const CHANNELS = ['request.created', 'request.start', 'request.error', 'response.finish'].map(
  (name) => `http.client.${name}`,
);
const OWN_REQUEST =
  /^function request\(.*return (new ClientRequest\(url, options, cb\)|ReflectConstruct\(ClientRequest, args\));\n}$/s;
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
  const scheme = schemeOf(endpoint);
  if (!transports.has(scheme)) {
    const module = process.getBuiltinModule(scheme) as Module;
    transports.set(scheme, nodeTransport(module, agentOptions));
  }
  return transports.get(scheme);
}

/** Returns whether the program may mock, redirect or trace this thread's requests to an endpoint. */
export function isIntercepted(endpoint: string): boolean {
  return (
    hasActiveSpan() ||
    !defaultNodeTransport(endpoint) ||
    needsModule(process.getBuiltinModule(schemeOf(endpoint)) as Module)
  );
}

function schemeOf(endpoint: string): string {
  return endpoint.startsWith('https:') ? 'https' : 'http';
}

/** Returns a transport that trusts only the CAs in a file. Node's `fetch` has no option for that. */
export async function privateCaTransport(caFile: string, directory: string): Promise<Transport> {
  const [{ default: https }, currentCa] = await Promise.all([import('node:https'), openCaFile(caFile, directory)]);
  const options = { ...agentOptions, ca: currentCa() };
  const agent = new https.Agent(options);
  agent.createConnection = (given, ...rest) => {
    const ca = currentCa();
    // A resumed TLS session is not verified again, so its key includes the CAs.
    const key = Reflect.get(given, '_agentKey') as string | undefined;
    const all = { ...given, ca, _agentKey: key && `${key}:${ca}` };
    return https.Agent.prototype.createConnection.call(agent, all, ...rest);
  };
  return nodeTransport(https, options, agent);
}

/** Returns a test that looks at each object only once. */
function remembered(test: (value: object) => boolean): (value: object) => boolean {
  const results = new WeakMap<object, boolean>();
  return (value) => results.get(value) ?? (results.set(value, test(value)).get(value) as boolean);
}

function hasSource(pattern: RegExp): (value: unknown) => boolean {
  const matches = remembered((value) => pattern.test(Function.prototype.toString.call(value)));
  return (value) => typeof value === 'function' && matches(value);
}

const isPlainFetch = hasSource(/internal\/deps\/undici/);

/** Node.js installs an `Agent` without options when something first uses `fetch`. Anything else is the program's. */
const isPlainDispatcher = remembered((dispatcher) => {
  // Node.js keeps this under the first key, for the dispatcher under the second.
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

const isPlainRequest = hasSource(OWN_REQUEST);
/** That of `node:https` calls that of `node:http`. */
const isPlainAddRequest = hasSource(/this\.freeSockets|FunctionPrototypeCall\(HttpAgent\.prototype\.addRequest,/);
const isPlainOnSocket = hasSource(/onSocketNT/);
let http: typeof Http | undefined;
let channels: { hasSubscribers: boolean }[] | undefined;

/** Returns whether the program has changed `node:http` or `node:https`, or observes it. */
function needsModule({ request, Agent }: Module): boolean {
  http ??= process.getBuiltinModule('http');
  channels ??= CHANNELS.map((name) => process.getBuiltinModule('diagnostics_channel').channel(name));
  return (
    !isPlainRequest(request) ||
    !isPlainAddRequest(Reflect.get(Agent.prototype, 'addRequest')) ||
    !isPlainAddRequest(Reflect.get(http.Agent.prototype, 'addRequest')) ||
    !isPlainOnSocket(Reflect.get(http.ClientRequest.prototype, 'onSocket')) ||
    channels.some((channel) => channel.hasSubscribers)
  );
}

function nodeTransport(module: Module, options: typeof agentOptions, agent = new module.Agent(options)): Transport {
  const throughModule = moduleTransport(module, agent);
  if (!isPlainFetch(globalThis.fetch)) return throughModule;
  if (process.getBuiltinModule('http').maxHeaderSize !== MAX_HEAD_BYTES) return throughModule;
  const { timeout: idleMs, ...socketOptions } = options;
  const connect: Connect = (address) => {
    // The agent resumes the TLS session that it keeps under this key.
    const all = { ...socketOptions, ...address, _agentKey: `${address.host}:${address.port}` };
    return (agent.createConnection as Connect)(all);
  };
  const byEndpoint = new Map<string, Connections>();
  return (request, cancellation) => {
    if (needsModule(module)) return throughModule(request, cancellation);
    const { endpoint } = request;
    if (!byEndpoint.has(endpoint)) byEndpoint.set(endpoint, new Connections(endpoint, connect, idleMs));
    return byEndpoint.get(endpoint)?.send(request, cancellation) ?? throughModule(request, cancellation);
  };
}

function moduleTransport(module: Module, agent: Http.Agent): Transport {
  return ({ endpoint, target, method, headers: given, body }, cancellation) =>
    new Promise((resolve, reject) => {
      const url = new URL(endpoint);
      // With a string as the body, Node would encode the headers' bytes as UTF-8 again.
      const content = body === undefined ? undefined : Buffer.from(body);
      const headers: Http.OutgoingHttpHeaders = { 'user-agent': USER_AGENT, ...given };
      if (content) headers['content-length'] = content.length;
      const path = url.pathname === '/' ? target : url.pathname + target;
      const request = module.request({ host: hostOf(url), port: url.port, path, method, headers, agent });
      let isConnecting = false;
      const fail = (cause: unknown): void => {
        reject(isConnecting ? new NotSentError('cannot connect', { cause }) : cause);
        request.destroy();
      };
      cancellation.onCancel = (reason) => {
        // As in `Connections`, the endpoint's idle connections may be silent too.
        for (const [name, sockets] of Object.entries(agent.sockets)) {
          if (sockets?.some((socket) => socket === request.socket)) {
            for (const idle of agent.freeSockets[name] ?? []) idle.destroy();
          }
        }
        fail(reason);
      };
      request.on('error', fail);
      request.on('socket', (socket) => {
        isConnecting = true;
        awaitConnection(socket, url, () => (isConnecting = false));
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
