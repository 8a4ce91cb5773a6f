// JSON that stays as it was written. `JSON.parse` would turn `19.90` into `19.9`, round 64-bit ids, and sort the keys
// that are numbers. Values from this module are never changed in place.

const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };

/** The fields of the API that hold users' own JSON. */
const DATA_FIELDS = new Set(['payload', 'with', 'input', 'output', 'data', 'checkpoint', 'progress_data', 'body']);
const STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/g;
const TOKEN = new RegExp(`${STRING.source}|[[\\]{}]|[\\w.+-]+`, 'g');

export type Fields = Record<string, unknown>;

/** JSON text that `toJson` writes as it is. */
export class Verbatim {
  constructor(readonly text: string) {}

  /** Lets `JSON.stringify` show a number with all its digits, if the browser can. */
  toJSON(): unknown {
    return rawJSON?.(this.text) ?? Number(this.text);
  }

  toString(): string {
    return this.text;
  }
}

/** Returns a value that is written with these digits. */
export function exactNumber(digits: string): number | Verbatim {
  return String(Number(digits)) === digits ? Number(digits) : new Verbatim(digits);
}

export function isFields(value: unknown): value is Fields {
  return !!value && typeof value === 'object' && !Array.isArray(value) && !(value instanceof Verbatim);
}

/** Like `Object.fromEntries`, but keys that are numbers keep their place too. */
export function inOrder(entries: Iterable<readonly [string, unknown]>): Fields {
  const map = new Map(entries);
  const fields = Object.fromEntries(map);
  const keys = [...map.keys()];
  return Object.keys(fields).every((key, index) => key === keys[index])
    ? fields
    : new Proxy(fields, { ownKeys: () => keys });
}

/** Parses JSON. In an answer of the API, only users' data keeps its digits: pages compute with the other numbers. */
export function parseJson(text: string, { isAnswer = false } = {}): unknown {
  JSON.parse(text);
  const tokens = text.matchAll(TOKEN);
  const next = (): string => tokens.next().value?.[0] ?? '';
  const read = (token: string, isData: boolean): unknown => {
    if (token === '[') {
      const items = [];
      while ((token = next()) !== ']') items.push(read(token, isData));
      return items;
    }
    if (token !== '{') return isData && /^[-\d]/.test(token) ? exactNumber(token) : JSON.parse(token);
    const fields = new Map<string, unknown>();
    while ((token = next()) !== '}') {
      const key = JSON.parse(token) as string;
      if (fields.has(key)) throw new Error(`duplicate key ${token}`);
      fields.set(key, read(next(), isData || DATA_FIELDS.has(key)));
    }
    return inOrder(fields);
  };
  return read(next(), !isAnswer);
}

/** Like `JSON.stringify`, but exact in every browser. */
export function toJson(value: unknown, indent = ''): string {
  if (value instanceof Verbatim) return value.text;
  if (!value || typeof value !== 'object') return JSON.stringify(value ?? null);
  const [open, close] = Array.isArray(value) ? '[]' : '{}';
  const parts = Array.isArray(value)
    ? value.map((item) => toJson(item, indent))
    : Object.entries(value)
        .filter(([, field]) => field !== undefined)
        .map(([key, field]) => `${JSON.stringify(key)}:${indent && ' '}${toJson(field, indent)}`);
  return indent && parts.length
    ? `${open}${`\n${parts.join(',\n')}`.replaceAll('\n', `\n${indent}`)}\n${close}`
    : `${open}${parts.join()}${close}`;
}

/** Writes a value as JSON, with the escapes that its strings have in `original`, such as `\u00e9` for `é`. */
export function withEscapesOf(original: string, value: unknown): Verbatim {
  const spellings = new Map<string, string[]>();
  for (const spelling of original.match(STRING)?.reverse() ?? []) {
    const plain = JSON.stringify(JSON.parse(spelling));
    if (!spellings.get(plain)?.push(spelling)) spellings.set(plain, [spelling]);
  }
  return new Verbatim(toJson(value).replace(STRING, (plain) => spellings.get(plain)?.pop() ?? plain));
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
  return value === undefined || value === null ? '' : toJson(value, '  ');
}

export type Path = (string | number)[];

export function valueAt(value: unknown, path: Path): unknown {
  return path.reduce(
    (parent, key) =>
      parent && typeof parent === 'object' && Object.hasOwn(parent, key) ? (parent as Fields)[key] : undefined,
    value,
  );
}

/** Returns a copy with another value at `path`. `undefined` removes the value. */
export function withValue(parent: unknown, [key, ...rest]: Path, value: unknown): unknown {
  if (key === undefined) return value;
  const child = withValue(valueAt(parent, [key]), rest, value);
  if (typeof key === 'number') {
    return (Array.isArray(parent) ? parent : []).toSpliced(key, 1, ...(child === undefined ? [] : [child]));
  }
  const fields = new Map(Object.entries(isFields(parent) ? parent : {})).set(key, child);
  return inOrder([...fields].filter(([, field]) => field !== undefined));
}

export type Difference = { path: string; before?: string; after?: string };

/** Lists the scalars and empty containers that differ, by paths such as `schedules[0].cron`. */
export function differences(before: unknown, after: unknown, path = '', isData = false): Difference[] {
  const childrenOf = (value: unknown): Map<string, unknown> =>
    new Map(
      Array.isArray(value)
        ? value.map((item, index) => [`[${index}]`, item])
        : Object.entries(isFields(value) ? value : {}).map(([key, field]) => [
            /^[^.[]+$/.test(key) ? `.${key}` : `[${JSON.stringify(key)}]`,
            field,
          ]),
    );
  const old = childrenOf(before);
  const current = childrenOf(after);
  const own = (value: unknown, { size }: Map<string, unknown>): string | undefined =>
    value === undefined || size || !path ? undefined : toJson(value);
  const found: Difference[] = [{ path, before: own(before, old), after: own(after, current) }];
  if ((isData || path.endsWith('.steps') || path.endsWith('.finally')) && isFields(before) && isFields(after)) {
    const order = (one: Fields, other: Fields): string =>
      toJson(Object.keys(one).filter((key) => Object.hasOwn(other, key)));
    found.push({ path: `${path} (order of keys)`, before: order(before, after), after: order(after, before) });
  }
  const inner = [...new Set([...current.keys(), ...old.keys()])].flatMap((key) =>
    differences(
      old.get(key),
      current.get(key),
      path ? path + key : key.replace(/^\./, ''),
      isData || DATA_FIELDS.has(key.slice(1)),
    ),
  );
  return [...found.filter(({ before, after }) => before !== after), ...inner];
}
