// The idempotency keys of calls that were given none.

/** Returns a UUID of version 7. It begins with the time, so that a node need not look for it among older keys. */
export function randomKey(): string {
  const time = Date.now().toString(16).padStart(12, '0');
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}
