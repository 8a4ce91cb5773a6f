// A real node on loopback, and ways to wait for it.
import { spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';

export const BINARY = process.env.CAMPANILE_BINARY;
// These would configure the nodes and clients of the tests.
for (const name of Object.keys(process.env))
  if (/^CAMPANILE_(?!TEST_)/.test(name)) Reflect.deleteProperty(process.env, name);

/** Polls until `probe` returns a truthy value, and returns that. */
export async function waitFor(what, probe) {
  const deadline = Date.now() + 60_000;
  for (;;) {
    const value = await probe();
    if (value) return value;
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${what}`);
    await setTimeout(50);
  }
}

export async function stopProcess(child, signal = 'SIGKILL') {
  if (child.kill(signal)) await once(child, 'exit');
}

/** Reserves a free TCP port by holding the UDP port of that number, which the tests of all processes respect. */
async function reserve(port) {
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

/** Returns the first of `count` free ports, each with another free port 100 above it, below the ephemeral range. */
export async function freePort(count = 1) {
  for (;;) {
    const port = randomInt(20_000, 31_000);
    const ports = Array.from({ length: count }, (_, index) => [port + index, port + index + 100]).flat();
    if ((await Promise.all(ports.map(reserve))).every(Boolean)) return port;
  }
}

/** Starts a cluster. With `secure`, it has TLS and authentication, and `keys` is the directory of their files. */
export async function startNode({ binary = BINARY, secure = false, nodes = 1 } = {}) {
  const directory = mkdtempSync(join(tmpdir(), 'campanile-typescript-'));
  const flags = [`--nodes=${nodes}`, `--base-port=${await freePort(nodes)}`, `--data=${join(directory, 'data')}`];
  const child = spawn(binary, ['--json', 'dev', ...flags, ...(secure ? ['--secure'] : [])]);
  process.once('exit', () => child.kill());
  const stop = async () => {
    await stopProcess(child, 'SIGTERM');
    rmSync(directory, { recursive: true, maxRetries: 5 });
  };
  const { endpoints, keys } = await new Promise((resolve, reject) => {
    let output = '';
    let errors = '';
    child.stdout.on('data', (chunk) => (output += chunk).endsWith('}\n') && resolve(JSON.parse(output)));
    child.stderr.on('data', (chunk) => (errors += chunk));
    child.on('error', reject).on('close', () => reject(new Error(`the node did not start: ${errors}`)));
  });
  return { endpoint: endpoints.join(), keys, directory, pid: child.pid, stop };
}
