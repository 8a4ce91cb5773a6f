// The choice between the SDK's connections, `node:http` and `fetch`, and what a broken connection says about a write.
import assert from 'node:assert/strict';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import http from 'node:http';
import https from 'node:https';
import { createServer } from 'node:net';
import { after, test } from 'node:test';

import { Client } from 'campanile';

import { isIntercepted } from '../dist/http/node-transport.js';
import { ResponseParser } from '../dist/http/response-parser.js';
import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

test('fetch is told not to cache, unless the runtime refuses that option', async (t) => {
  const { mock } = t.mock.method(globalThis, 'fetch');
  await new Client(node.endpoint).whoami();
  t.mock.method(globalThis, 'Request', function () {
    throw new Error("The 'cache' field on 'RequestInitializerDict' is not implemented.");
  });
  const { fetchTransport } = await import('../dist/http/transport.js?elsewhere');
  await fetchTransport({ endpoint: node.endpoint, target: '/readyz', method: 'GET', headers: {} }, {});
  assert.deepEqual(
    mock.calls.map(({ arguments: [, { cache }] }) => cache),
    ['no-store', undefined],
  );
});

test('the error with which Next.js makes a page dynamic passes unchanged', async (t) => {
  const signal = Object.assign(new Error('Dynamic server usage'), { digest: 'DYNAMIC_SERVER_USAGE' });
  const { mock } = t.mock.method(globalThis, 'fetch', () => Promise.reject(signal));
  await assert.rejects(new Client(node.endpoint).getRun('r1'), (error) => error === signal);
  assert.equal(mock.callCount(), 1);
});

test('a call uses fetch only if the program has replaced it, or has given it a dispatcher', async (t) => {
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const client = new Client(proxy.endpoint);
  const usesFetch = () => client.whoami().then(() => 'sec-fetch-mode' in proxy.requests.at(-1).headers);
  // The proxy's own use of `fetch` has installed the default dispatcher by the second call.
  assert.deepEqual([await usesFetch(), await usesFetch()], [false, false]);

  const replaced = t.mock.method(globalThis, 'fetch');
  assert.equal(await usesFetch(), true);
  replaced.mock.restore();

  const key = [2, 1].map((version) => Symbol.for(`undici.globalDispatcher.${version}`)).find((key) => globalThis[key]);
  const original = globalThis[key];
  t.after(() => (globalThis[key] = original));
  globalThis[key] = new original.constructor({ connect: { timeout: 5000 } });
  assert.equal(await usesFetch(), true);
});

test('a write is unsent while its handshake lasts, and of unknown outcome if its response breaks off', async (t) => {
  const server = createServer((socket) => {
    socket.on('error', () => undefined);
    socket.on('data', (data) => data.includes('POST') && socket.end('HTTP/1.1 202 OK\r\ncontent-length: 99\r\n\r\n{'));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const send = (scheme, timeout) =>
    new Client(`${scheme}://127.0.0.1:${server.address().port}`).triggerTask('a', {}, { timeout });
  await assert.rejects(send('https', 0.2), { code: 'unreachable' });
  await assert.rejects(send('http', 30), { code: 'outcome_unknown', detail: /aborted/ });
});

test('a call uses node:http only if the program has replaced or observes it, or for unusual headers', async (t) => {
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const client = new Client(proxy.endpoint);
  const usesModule = (headers) => client.whoami({ headers }).then(() => 'connection' in proxy.requests.at(-1).headers);
  assert.equal(await usesModule({ 'x-plain': 'yes' }), false);
  for (const headers of [{ 'User-Agent': 'mine' }, { 'x-name': 'Zoë' }]) assert.equal(await usesModule(headers), true);

  for (const [object, name] of [
    [http, 'request'],
    [http.Agent.prototype, 'addRequest'],
    [http.ClientRequest.prototype, 'onSocket'],
  ]) {
    const replaced = t.mock.method(object, name);
    assert.equal(await usesModule(), true);
    replaced.mock.restore();
  }

  const observer = t.mock.fn();
  subscribe('http.client.request.start', observer);
  await client.whoami();
  unsubscribe('http.client.request.start', observer);
  assert.deepEqual([observer.mock.callCount(), await usesModule()], [1, false]);
});

test('HTTPS uses node:https only if the program has replaced a part of it or of node:http', (t) => {
  const endpoint = 'https://127.0.0.1';
  assert.equal(isIntercepted(endpoint), false);
  for (const [object, name] of [
    [https, 'request'],
    [https.Agent.prototype, 'addRequest'],
    [http.Agent.prototype, 'addRequest'],
  ]) {
    const replaced = t.mock.method(object, name);
    assert.equal(isIntercepted(endpoint), true);
    replaced.mock.restore();
  }
});

test('a line break in a header, a token or a name adds nothing to a request', async () => {
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const client = new Client(proxy.endpoint);
  const text = 'a\r\nx-added: 1';
  for (const headers of [{ a: text }, { [text]: 'a' }]) await assert.rejects(client.whoami({ headers }), TypeError);
  await assert.rejects(new Client(proxy.endpoint, { token: text }).whoami(), { code: 'token_unavailable' });
  await assert.rejects(client.getTask(text));
  assert.deepEqual(
    proxy.requests.map(({ url }) => url),
    [`/v1/namespaces/default/tasks/${encodeURIComponent(text)}`],
  );
});

test('a write is not sent again if its kept connection closes', async () => {
  const proxy = await startProxy(node.endpoint, ({ method }, forward) => (method === 'GET' ? forward() : undefined));
  const client = new Client(proxy.endpoint);
  await client.whoami();
  await assert.rejects(client.triggerTask('a', {}), { code: 'outcome_unknown' });
  assert.equal(proxy.requests.length, 2);
});

const OK = 'HTTP/1.1 200 OK\r\n';
const CHUNKED = `${OK}Transfer-Encoding: chunked\r\n\r\n`;

/** Returns the body of a response that arrives in pieces of this size, and is followed by the connection's end. */
function parse(text, size) {
  const parser = new ResponseParser();
  const bytes = Buffer.from(text);
  let response;
  for (let at = 0; at < bytes.length && !response; at += size) response = parser.push(bytes.subarray(at, at + size));
  response ??= parser.end();
  return response && Buffer.from(response.body).toString();
}

test('a response is read however it is split, and never in part', () => {
  for (const [text, body] of [
    [`${OK}Content-Length: 4\r\n\r\nZoë`, 'Zoë'],
    [`${OK}content-length:0\r\n\r\n`, ''],
    [`HTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\n${OK}content-length: 1\r\n\r\na`, 'a'],
    ['HTTP/1.1 204\r\n\r\n', ''],
    [`${CHUNKED}A;x=y\r\n0123\r\n6789\r\n1\r\nz\r\n0\r\nx-sum: 1\r\n\r\n`, '0123\r\n6789z'],
  ]) {
    for (let size = 1; size <= text.length + 1; size++) assert.equal(parse(text, size), body);
    for (let end = 0; end < text.length; end++) assert.equal(parse(text.slice(0, end), 7), undefined);
  }
  assert.equal(parse('HTTP/1.0 200 OK\r\n\r\nto the end', 3), 'to the end');
});

test('the first Retry-After counts', () => {
  const text = `${OK}retry-after: 3\r\nretry-after: 4\r\ncontent-length: 0\r\n\r\n`;
  assert.equal(new ResponseParser().push(Buffer.from(text)).retryAfter, '3');
});

test('a malformed or ambiguous response is refused', () => {
  for (const text of [
    'SSH-2.0\r\n',
    'HTTP/1.1 101 Switching Protocols\r\n\r\n',
    `${OK}content-length: 1\r\ncontent-length: 2\r\n\r\nab`,
    `${OK}content-length: -1\r\n\r\n`,
    `${OK}content-length : 1\r\n\r\na`,
    `${OK}x: y\ncontent-length: 1\r\n\r\na`,
    `${OK}content-length: 1\r\ntransfer-encoding: chunked\r\n\r\n`,
    `${OK}x: ${'y'.repeat(17_000)}`,
    `${CHUNKED}1x\r\n`,
    `${CHUNKED}1\r\nab\r\n`,
  ]) {
    assert.throws(() => parse(text, 100), /not valid HTTP/, text);
  }
});

test('a connection is used again, unless the server will close it, sends too much, or its call is abandoned', async (t) => {
  const body = JSON.stringify(await new Client(node.endpoint).whoami());
  const response = (headers = '') => `${OK}${headers}content-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`;
  const sockets = [];
  let respond;
  const server = createServer((socket) => {
    sockets.push(socket);
    socket.on('error', () => undefined).on('data', () => socket.write(respond()));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => (server.close(), sockets.forEach((socket) => socket.destroy())));
  const client = new Client(`127.0.0.1:${server.address().port}`);
  const call = (text) => ((respond = () => text), client.whoami());
  await call(response());
  for (const text of [response('connection: close\r\n'), response('keep-alive: timeout=1\r\n'), `${response()}more`]) {
    await call(text);
  }
  const controller = new AbortController();
  respond = () => (controller.abort(), response());
  await assert.rejects(client.whoami({ signal: controller.signal }), { name: 'AbortError' });
  await call(response());
  assert.equal(sockets.length, 5);
});

test("an abandoned call discards its endpoint's idle connections", async (t) => {
  const body = JSON.stringify(await new Client(node.endpoint).whoami());
  for (const headers of [{}, { 'user-agent': 'through node:http' }]) {
    const controller = new AbortController();
    const sockets = [];
    const server = http.createServer(({ socket }, response) =>
      sockets.push(socket) === 4 ? controller.abort() : response.end(body),
    );
    await once(server.listen(0, '127.0.0.1'), 'listening');
    t.after(() => server.close());
    const client = new Client(`127.0.0.1:${server.address().port}`);
    await Promise.all([1, 2, 3].map(() => client.whoami({ headers })));
    await assert.rejects(client.whoami({ headers, signal: controller.signal }));
    await client.whoami({ headers });
    assert.equal(sockets.indexOf(sockets[4]), 4);
  }
});
