// `node:http` and `fetch` as transports, and what a broken connection says about a write.
import assert from 'node:assert/strict';
import dns from 'node:dns';
import { once } from 'node:events';
import http from 'node:http';
import { createServer } from 'node:net';
import { after, test } from 'node:test';

import { App, Client } from 'campanile';
import { Client as PortableClient } from 'campanile/client';

import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

test('fetch is told not to cache, unless the runtime refuses that option', async (t) => {
  const { mock } = t.mock.method(globalThis, 'fetch');
  await new PortableClient(node.endpoint).whoami();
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
  await assert.rejects(new PortableClient(node.endpoint).getRun('r1'), (error) => error === signal);
  assert.equal(mock.callCount(), 1);
});

test('campanile uses node:http, and campanile/client uses fetch', async (t) => {
  const request = t.mock.method(http, 'request').mock;
  const fetch = t.mock.method(globalThis, 'fetch').mock;
  await new Client(node.endpoint).whoami();
  await new App(node.endpoint, { queue: 'q' }).client.whoami();
  assert.deepEqual([request.callCount(), fetch.callCount()], [2, 0]);
  await new PortableClient(node.endpoint).whoami();
  assert.deepEqual([request.callCount(), fetch.callCount()], [2, 1]);
});

test("a call goes through the program's proxy, and a write is unsent if that refuses its tunnel", async (t) => {
  const proxy = await startProxy(node.endpoint, () => ({ status: 200, body: '{"items":[]}' }));
  t.after(http.setGlobalProxyFromEnv({ HTTP_PROXY: proxy.endpoint, HTTPS_PROXY: proxy.endpoint }));
  assert.deepEqual(await new Client(node.endpoint).listTasks(), { items: [] });
  assert.deepEqual(
    proxy.requests.map(({ url }) => url),
    [`${node.endpoint}/v1/namespaces/default/tasks`],
  );
  const tunnelled = new Client(node.endpoint.replace('http:', 'https:'));
  await assert.rejects(tunnelled.triggerTask('a', {}, { timeout: 0.5 }), { code: 'unreachable', detail: /tunnel/ });
});

test('a new connection uses the last good address if the lookup fails', async (t) => {
  const proxy = await startProxy(node.endpoint, async (_, forward) => ({
    ...(await forward()),
    headers: { connection: 'close' },
  }));
  const { mock } = t.mock.method(dns.promises, 'lookup', async () => assert.fail('no name server'));
  mock.mockImplementationOnce(async () => [{ address: '127.0.0.1', family: 4 }]);
  const client = new Client(proxy.endpoint.replace('127.0.0.1', 'localhost'));
  await client.whoami();
  await client.whoami();
  assert.deepEqual([mock.callCount(), proxy.requests.length], [2, 2]);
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

test("an abandoned call discards its endpoint's idle connections", async (t) => {
  const body = JSON.stringify(await new Client(node.endpoint).whoami());
  const controller = new AbortController();
  const sockets = [];
  const server = http.createServer(({ socket }, response) =>
    sockets.push(socket) === 4 ? controller.abort() : response.end(body),
  );
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const client = new Client(`127.0.0.1:${server.address().port}`);
  await Promise.all([1, 2, 3].map(() => client.whoami()));
  await assert.rejects(client.whoami({ signal: controller.signal }));
  await client.whoami();
  assert.equal(sockets.indexOf(sockets[4]), 4);
});
