// Suggests fields and values from the JSON Schema of a task, which the node's OpenAPI document has.
import type { Completion, CompletionContext, CompletionResult } from '@codemirror/autocomplete';
import { isMap, isScalar, isSeq, parseDocument } from 'yaml';

import { API_ROOT } from '../../../api/client';
import { valueAt, type Path } from '../../../format/json';
import { SYNTAX_ONLY } from '../../../format/yaml';

type Schema = {
  $ref?: string;
  oneOf?: Schema[];
  anyOf?: Schema[];
  allOf?: Schema[];
  type?: string | string[];
  description?: string;
  enum?: unknown[];
  items?: Schema;
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | boolean;
};

/** Stands for the word at the cursor while the text is parsed. */
const CURSOR = '\ue000';

let openapi: unknown;

/** Returns a schema with all that it refers to or chooses from. */
function alternatives(schema: Schema | boolean | undefined): Schema[] {
  if (typeof schema !== 'object') return [];
  const { $ref, oneOf = [], anyOf = [], allOf = [] } = schema;
  const referred = $ref ? [valueAt(openapi, $ref.split('/').slice(1)) as Schema] : [];
  return [schema, ...[...referred, ...oneOf, ...anyOf, ...allOf].flatMap(alternatives)];
}

function schemasAt(path: Path): Schema[] {
  const inner = (schema: Schema, key: string | number): Schema | boolean | undefined =>
    typeof key === 'number'
      ? schema.items
      : ((valueAt(schema.properties, [key]) as Schema | undefined) ?? schema.additionalProperties);
  return path.reduce(
    (schemas, key) => schemas.flatMap((schema) => alternatives(inner(schema, key))),
    alternatives({ $ref: '#/components/schemas/TaskSpec' }),
  );
}

/** Finds the cursor. For a key, `path` leads to its mapping, and `siblings` has the other keys. */
function locate(node: unknown, path: Path): { path: Path; siblings?: string[] } | undefined {
  if (isScalar(node)) return node.source?.includes(CURSOR) ? { path } : undefined;
  if (isSeq(node)) return node.items.map((item, index) => locate(item, [...path, index])).find(Boolean);
  if (!isMap(node)) return undefined;
  const keys = node.items.map(({ key }) => (isScalar(key) ? (key.source ?? '') : ''));
  if (keys.some((key) => key.includes(CURSOR))) return { path, siblings: keys };
  return node.items.map(({ value }, index) => locate(value, [...path, keys[index] ?? ''])).find(Boolean);
}

/** Returns the fields that a mapping may still get. Its keys so far choose among alternatives, such as kinds of target. */
function fields(schemas: Schema[], siblings: string[]): [string, Schema][] {
  const all = schemas.map(({ properties }) => Object.entries(properties ?? {}));
  const known = (entries: [string, Schema][]): number => entries.filter(([name]) => siblings.includes(name)).length;
  const best = Math.max(...all.map(known));
  return all
    .flatMap((entries) => (known(entries) === best ? entries : []))
    .filter(([name]) => !siblings.includes(name));
}

export async function complete(context: CompletionContext): Promise<CompletionResult | null> {
  const { doc } = context.state;
  const from = context.matchBefore(/\w*/)?.from ?? context.pos;
  if (from === context.pos && !context.explicit) return null;
  const before = doc.sliceString(0, from);
  const after = doc.sliceString(context.pos);
  const line = before.slice(doc.lineAt(from).from);
  const colon = /(^[\s-]*|[{,]\s*)$/.test(line) && !/^\w*:/.test(after) ? ': ' : '';
  const quote = line.endsWith('"') && !/^\w*"/.test(after) ? '"' : '';
  const place = locate(parseDocument(before + CURSOR + quote + colon + after, SYNTAX_ONLY).contents, []);
  if (!place) return null;
  openapi ??= await fetch(`${API_ROOT}/v1/openapi.json`)
    .then((response) => (response.ok ? response.json() : undefined))
    .catch(() => undefined);
  const schemas = schemasAt(place.path);
  const options: Completion[] = place.siblings
    ? [...new Map(fields(schemas, place.siblings))].map(([label, schema]) => ({
        label,
        apply: label + colon,
        info: alternatives(schema).find(({ description }) => description)?.description,
      }))
    : schemas
        .flatMap((schema) => schema.enum ?? ([schema.type].flat().includes('boolean') ? [true, false] : []))
        .map((value) => ({ label: String(value) }));
  return { from, options, validFor: /^\w*$/ };
}
