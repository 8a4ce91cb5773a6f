// The choice between `node:http` and `fetch`, and what a broken connection says about a write.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { after, test } from 'node:test';

import { Client } from 'campanile';

import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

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
