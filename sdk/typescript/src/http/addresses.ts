// Resolves the nodes' names. Once a name has an address, a call must never wait long for DNS, whose lookups share libuv's
// few threads with the program's file and crypto calls. Loading this module must load no Node.js module.
import type { LookupAddress } from 'node:dns';
import type { LookupFunction } from 'node:net';

/** How long a connection waits for a newer address. */
const PATIENCE_MS = 100;

const lastGood = new Map<string, LookupAddress[]>();
const pending = new Map<string, Promise<LookupAddress[]>>();

/** Returns a URL's name or address, without the brackets of IPv6. */
export function hostOf({ hostname }: URL): string {
  return hostname.startsWith('[') ? hostname.slice(1, -1) : hostname;
}

/** Looks a name up, unless that is under way. A late answer serves the next connection. */
export function refresh(host: string): Promise<LookupAddress[]> {
  let answer = pending.get(host);
  if (!answer) {
    const dns = process.getBuiltinModule('node:dns');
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

function freshOrKnown(fresh: Promise<LookupAddress[]>, known: LookupAddress[]): Promise<LookupAddress[]> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, PATIENCE_MS, known);
    void fresh.then(resolve, () => resolve(known)).finally(() => clearTimeout(timer));
  });
}

export const lookup: LookupFunction = (host, { all }, callback) => {
  const known = lastGood.get(host);
  const fresh = refresh(host);
  const answer = known ? freshOrKnown(fresh, known) : fresh;
  answer.then(
    (addresses) => {
      const { address, family } = addresses[0] as LookupAddress;
      callback(null, all ? addresses : address, family);
    },
    (error: Error) => callback(error, []),
  );
};
