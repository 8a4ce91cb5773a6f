import { createHash } from 'node:crypto';

const SEED = process.env.CAMPANILE_TEST_SEED || '0';

/** Returns 32 bytes that depend only on the name and on `CAMPANILE_TEST_SEED`. */
export function seededKey(name) {
  return createHash('sha256').update(`${SEED}/${name}`).digest();
}
