// A client against a server whose CA changes.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';

import { Operations } from '../dist/generated/operations.js';
import { nodeTransport } from '../dist/http/node-transport.js';
import { Sender } from '../dist/http/sender.js';
import { resolveSettings } from '../dist/http/settings.js';
import { fetchTransport } from '../dist/http/transport.js';
import { BINARY } from './support/node.mjs';

test('a client follows its CA file', async (t) => {
  const start = process.cwd();
  const directory = mkdtempSync(join(tmpdir(), 'campanile-typescript-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const [old, renewed] = ['old', 'new'].map((name) => {
    execFileSync(BINARY, ['init', join(directory, name), '--cluster', '1=127.0.0.1:7801'], { stdio: 'pipe' });
    const read = (file) => readFileSync(join(directory, name, file), 'utf8');
    return { ca: read('ca.pem'), node: { cert: read('node-1/node.pem'), key: read('node-1/node.key') } };
  });
  const server = createServer((_, response) => response.setHeader('connection', 'close').end('{"items":[]}'));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const file = join(directory, 'ca.pem');
  const connect = (transport) => {
    const settings = resolveSettings(`https://127.0.0.1:${server.address().port}`, { ca: 'ca.pem' });
    const sender = new Sender(settings, transport);
    const client = new Operations(sender.forOperations(() => ({ mayRetry: false })));
    return () => client.listTasks();
  };

  for (const transport of [nodeTransport, fetchTransport]) {
    writeFileSync(file, old.ca);
    server.setSecureContext(old.node);
    const madeElsewhere = connect(transport);
    process.chdir(directory);
    const call = connect(transport);
    await madeElsewhere();
    process.chdir(start);
    await call();

    writeFileSync(file, old.ca + renewed.ca);
    server.setSecureContext(renewed.node);
    await call();
    await madeElsewhere();
    for (const invalid of ['', renewed.ca.slice(0, 100)]) {
      writeFileSync(file, invalid);
      // This discards the TLS sessions, so the client must verify the certificate.
      server.setSecureContext(renewed.node);
      await call();
    }
    rmSync(file);
    server.setSecureContext(renewed.node);
    await call();

    // A session that could be resumed must not keep a removed CA trusted.
    writeFileSync(file, old.ca);
    await assert.rejects(call(), { code: 'unreachable', detail: /certificate/ });
  }
});
