import { formatField, parseField } from '../../format/json';

/**
 * Returns the `payload` of a request that repeats a run: nothing if the text is untouched, since the node then sends
 * the run's own. It does that for `null` too, so a payload cannot be removed.
 */
export function changedPayload(text: string, original: unknown): unknown {
  const originalText = formatField(original);
  if (text === originalText) return undefined;
  const payload = parseField(text, 'payload') ?? undefined;
  if (payload === undefined && originalText) {
    throw new Error('The payload cannot be removed. Write {} to send an empty one.');
  }
  return payload;
}

/** Returns why a text cannot be sent in place of a run's payload, if it cannot. */
export function payloadError(text: string, original: unknown): string | undefined {
  try {
    changedPayload(text, original);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}
