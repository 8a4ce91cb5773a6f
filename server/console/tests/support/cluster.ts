// A cluster of real nodes on loopback, with authentication on.
import { spawn, type ChildProcess } from 'node:child_process';
import { createHash, randomBytes, randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { expect } from '@playwright/test';

import type { components } from '../../src/api/schema';

export type Schemas = components['schemas'];

export const BINARY = process.env.CAMPANILE_BINARY ?? '../../target/debug/campanile';
/** Without the variables that would configure a node or the command line. */
export const ENVIRONMENT = Object.fromEntries(
  Object.entries(process.env).filter(([name]) => !name.startsWith('CAMPANILE_')),
);

/** Reserves a free TCP port by holding the UDP port of that number, which the tests of all processes respect. */
async function reserve(port: number): Promise<boolean> {
  const reservation = createSocket('udp4').unref();
  try {
    await once(reservation.bind(port, '127.0.0.1'), 'listening');
    const probe = createServer().listen(port, '127.0.0.1');
    await once(probe, 'listening');
    await once(probe.close(), 'close');
    return true;
  } catch {
    reservation.close();
    return false;
  }
}

/** Returns a base for the ports of `campanile dev`. It is below the ephemeral range, so a stopped node keeps its ports. */
export async function freeBasePort(): Promise<number> {
  for (;;) {
    const base = randomInt(20_000, 31_000);
    if ((await Promise.all([0, 1, 2, 100, 101, 102].map((offset) => reserve(base + offset)))).every(Boolean))
      return base;
  }
}

export async function stop(child: ChildProcess | undefined, signal: NodeJS.Signals): Promise<void> {
  if (child?.kill(signal)) await once(child, 'exit');
}

export class Cluster {
  readonly ids = [1, 2, 3];
  readonly tokens = { admin: '', viewer: '' };
  readonly #directory = mkdtempSync(join(tmpdir(), 'campanile-console-'));
  readonly #nodes = new Map<number, ChildProcess>();
  #base = 0;

  async start(): Promise<void> {
    this.#base = await freeBasePort();
    const entries = (['admin', 'viewer'] as const).map((role) => {
      const secret = randomBytes(32).toString('base64url');
      this.tokens[role] = `cmp_${role}_${secret}`;
      return `[${role}]\nhash = "${createHash('sha256').update(secret).digest('hex')}"\ngrants = [{ role = "${role}" }]\n`;
    });
    writeFileSync(join(this.#directory, 'tokens.toml'), entries.join('\n'), { mode: 0o600 });
    const keys = `active = "k1"\n[keys]\nk1 = "${randomBytes(32).toString('base64')}"\n`;
    writeFileSync(join(this.#directory, 'secrets.toml'), keys, { mode: 0o600 });
    writeFileSync(this.file('issuers.toml'), '');
    await this.startAll();
  }

  /** Starts the nodes that are not running, and waits until all are up at the newest feature level. */
  async startAll(): Promise<void> {
    const peer = (id: number): string => `127.0.0.1:${this.#base + 99 + id}`;
    for (const id of this.ids.filter((id) => !this.#nodes.has(id))) {
      const log = openSync(join(this.#directory, `node-${id}.log`), 'a');
      const settings = {
        node: id,
        data: join(this.#directory, `data-${id}`),
        listen: new URL(this.url(id)).host,
        peer: peer(id),
        cluster: this.ids.map((other) => `${other}=${peer(other)}`).join(),
        tokens: join(this.#directory, 'tokens.toml'),
        issuers: this.file('issuers.toml'),
        'secret-keys': join(this.#directory, 'secrets.toml'),
        'exec-allow': '/bin/*,/usr/bin/*',
        'exec-shell': true,
        ...(id < 3 && { zone: `zone-${id}` }),
      };
      const flags = Object.entries(settings).map(([name, value]) => `--${name}=${value}`);
      this.#nodes.set(id, spawn(BINARY, ['serve', ...flags], { env: ENVIRONMENT, stdio: ['ignore', log, log] }));
    }
    await expect(async () => {
      for (const id of this.ids) expect((await fetch(`${this.url(id)}/readyz`)).status).toBe(200);
      expect((await this.status()).nodes.filter(({ up, shards }) => up && shards)).toHaveLength(this.ids.length);
      await this.send('GET', 'namespaces/default/runs');
    }).toPass({ timeout: 120_000 });
  }

  url(id = 1): string {
    return `http://127.0.0.1:${this.#base + id - 1}`;
  }

  /** Returns a path that the nodes' commands can read. */
  file(name: string): string {
    return join(this.#directory, name);
  }

  /** Calls the API as the administrator. */
  async send<T = unknown>(method: string, path: string, body?: unknown): Promise<T> {
    const response = await fetch(`${this.url(Math.min(...this.#nodes.keys()))}/v1/${path}`, {
      method,
      headers: { Authorization: `Bearer ${this.tokens.admin}`, 'Content-Type': 'application/json' },
      body: typeof body === 'string' ? body : JSON.stringify(body),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
    return JSON.parse(text || 'null') as T;
  }

  status(): Promise<Schemas['ClusterView']> {
    return this.send('GET', 'cluster');
  }

  /** Freezes a node, until the returned function is called. */
  freeze(id: number): () => void {
    const node = this.#nodes.get(id);
    node?.kill('SIGSTOP');
    return () => node?.kill('SIGCONT');
  }

  async kill(id: number): Promise<void> {
    await stop(this.#nodes.get(id), 'SIGKILL');
    this.#nodes.delete(id);
  }

  async remove(): Promise<void> {
    await Promise.all(this.ids.map((id) => this.kill(id)));
    rmSync(this.#directory, { recursive: true, maxRetries: 5 });
  }
}
