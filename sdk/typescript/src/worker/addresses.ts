// Resolves the nodes' names for the lease thread. Once a name has an address, a heartbeat must never wait for DNS, whose
// lookups share libuv's few threads with the handlers' file and crypto calls.
import dns, { type LookupAddress } from 'node:dns';
import type { LookupFunction } from 'node:net';

import { pause } from '../time.js';

/** How long a connection waits for a newer address. */
const PATIENCE_MS = 100;

const lastGood = new Map<string, LookupAddress[]>();
const pending = new Map<string, Promise<LookupAddress[]>>();

/** Looks a name up, unless that is under way. A late answer serves the next connection. */
export function refresh(host: string): Promise<LookupAddress[]> {
  let answer = pending.get(host);
  if (!answer) {
    // These are the hints of `net.connect`.
    answer = dns.promises.lookup(host, { all: true, hints: process.platform === 'win32' ? 0 : dns.ADDRCONFIG });
    pending.set(host, answer);
    void answer
      .then(
        (addresses) => lastGood.set(host, addresses),
        () => undefined,
      )
      .then(() => pending.delete(host));
  }
  return answer;
}

export const lookup: LookupFunction = (host, { all }, callback) => {
  const known = lastGood.get(host);
  const fresh = refresh(host);
  const answer = known ? Promise.race([fresh.catch(() => known), pause(PATIENCE_MS).then(() => known)]) : fresh;
  answer.then(
    (addresses) => {
      const { address, family } = addresses[0] as LookupAddress;
      callback(null, all ? addresses : address, family);
    },
    (error: Error) => callback(error, []),
  );
};
