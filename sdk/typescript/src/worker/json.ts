// Serializes outputs and checkpoints.

const MAX_BYTES = 65_536;
const MAX_DEPTH = 124;

/** Throws for a value that the cluster would reject, or whose contents `JSON.stringify` would silently lose. */
export function toJson(value: unknown): string {
  const depths = new Map<unknown, number>();
  const json = JSON.stringify(value, function (this: unknown, key, item: unknown) {
    if (typeof item === 'number' && !Number.isFinite(item)) throw new TypeError(`${item} is not JSON`);
    if (typeof item === 'function' || typeof item === 'symbol') throw new TypeError(`a ${typeof item} is not JSON`);
    if (!key.isWellFormed() || (typeof item === 'string' && !item.isWellFormed())) {
      throw new TypeError('a string has an unpaired surrogate');
    }
    if (typeof item !== 'object' || item === null) return item;
    const kind = [Map, Set, Promise].find((kind) => item instanceof kind);
    if (kind) throw new TypeError(`a ${kind.name} is not JSON`);
    const depth = (depths.get(this) ?? 0) + 1;
    if (depth > MAX_DEPTH) throw new RangeError(`nested deeper than ${MAX_DEPTH} levels`);
    depths.set(item, depth);
    return item;
  }) as string | undefined;
  if (json === undefined) throw new TypeError('undefined is not JSON');
  const bytes = Buffer.byteLength(json);
  if (bytes > MAX_BYTES) throw new RangeError(`too large: ${bytes} bytes as JSON, the limit is ${MAX_BYTES}`);
  return json;
}
