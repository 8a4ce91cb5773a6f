// JSON whose numbers keep all their digits. Payloads often have 64-bit ids, which a JavaScript number would round.

const { rawJSON, isRawJSON } = JSON as { rawJSON?: (text: string) => unknown; isRawJSON?: (value: unknown) => boolean };

/** Returns a value that `JSON.stringify` writes as this number. Older browsers round it. */
export function exactNumber(digits: string): unknown {
  return rawJSON && String(Number(digits)) !== digits ? rawJSON(digits) : Number(digits);
}

export function parseJson(text: string): unknown {
  return JSON.parse(text, (_, value: unknown, context?: { source?: string }) => {
    const source = context?.source ?? '';
    return typeof value === 'number' && source.length > 15 ? exactNumber(source) : value;
  });
}

/** Parses what a user typed into a field. An empty field has no value. */
export function parseField(text: string, field: string): unknown {
  try {
    return text.trim() ? parseJson(text) : undefined;
  } catch (cause) {
    throw new Error(`The ${field} is not JSON: ${(cause as Error).message}`, { cause });
  }
}

/** Returns the text of a field that starts with this value. */
export function formatField(value: unknown): string {
  return value === undefined || value === null ? '' : JSON.stringify(value, null, 2);
}

/** Lists the JSON of every scalar and empty container by its path, such as `schedules[0].cron`. */
function leaves(value: unknown, path: string): [string, string][] {
  const children = value && typeof value === 'object' && !isRawJSON?.(value) ? Object.entries(value) : [];
  if (!children.length) return [[path, JSON.stringify(value)]];
  const pathOf = (key: string): string => (Array.isArray(value) ? `${path}[${key}]` : path ? `${path}.${key}` : key);
  return children.flatMap(([key, child]) => leaves(child, pathOf(key)));
}

export type Difference = { path: string; before?: string; after?: string };

export function differences(before: object, after: object): Difference[] {
  const [old, current] = [new Map(leaves(before, '')), new Map(leaves(after, ''))];
  const paths = [...new Set([...old.keys(), ...current.keys()])].filter((path) => old.get(path) !== current.get(path));
  return paths.sort().map((path) => ({ path, before: old.get(path), after: current.get(path) }));
}
