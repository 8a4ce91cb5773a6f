// Translates the JSON Schemas of the OpenAPI document into TypeScript types, and finds the times in them.

export const typeName = (name) => name.replace(/[^A-Za-z0-9]/g, '');
export const union = (types) => (types.includes('unknown') ? 'unknown' : [...new Set(types)].join(' | '));
export const field = (name, isRequired, type) => `${JSON.stringify(name)}${isRequired ? '' : '?'}: ${type};`;
const referenced = (schema) => schema.$ref?.split('/').at(-1);
const variantsOf = (schema) => schema.oneOf ?? schema.anyOf ?? [];

const TIME_TYPES = { instant: 'Instant', duration: 'Duration', time: 'Instant | Duration' };

/** Returns `instant`, `duration` or `time` (either of them) for the schema of such a string. */
function timeKind({ format, pattern }) {
  const accepts = (text) => pattern && new RegExp(pattern).test(text) && !new RegExp(pattern).test(`${text}x`);
  const isInstant = format === 'date-time' || accepts('2026-01-01T00:00:00Z');
  const isDuration = accepts('10s') || accepts('1h');
  return isInstant ? (isDuration ? 'time' : 'instant') : isDuration ? 'duration' : undefined;
}

/**
 * Returns the type of a schema. `reference` gives the type for the name of another schema. With `times`, a time may be
 * a native value. With `exact`, an enumeration admits no values of later releases.
 */
export function typeOf(schema, options) {
  const nested = (part) => typeOf(part, options);
  if (schema.$ref) return options.reference(referenced(schema));
  if (schema.enum) {
    // `string & {}` admits any value, and keeps completion working.
    return union([...schema.enum.map((value) => JSON.stringify(value)), ...(options.exact ? [] : ['(string & {})'])]);
  }
  if (schema.allOf) return schema.allOf.map((part) => `(${nested(part)})`).join(' & ');
  if (variantsOf(schema).length > 0 && !schema.properties) return union(variantsOf(schema).map(nested));
  if (Array.isArray(schema.type)) return union(schema.type.map((type) => nested({ ...schema, type })));
  if (schema.type === 'array') return `(${nested(schema.items ?? {})})[]`;
  if (schema.type === 'integer') return 'number';
  if (schema.type === 'string' && options.times) return TIME_TYPES[timeKind(schema)] ?? 'string';
  if (schema.type !== 'object') return schema.type ?? 'unknown';
  const { properties = {}, required = [], additionalProperties: others } = schema;
  const fields = Object.entries(properties).map(([name, part]) => field(name, required.includes(name), nested(part)));
  if (fields.length === 0) return `Record<string, ${others === false ? 'never' : nested(others ?? {})}>`;
  return `{ ${fields.join(' ')} ${others ? '[field: string]: unknown;' : ''} }`;
}

/** Returns the fields that every value of a schema has. */
export function requiredFields(schema, schemas) {
  const nested = (part) => requiredFields(part, schemas);
  if (schema.$ref) return nested(schemas[referenced(schema)]);
  const [first = [], ...others] = variantsOf(schema).map(nested);
  const inAllVariants = first.filter((name) => others.every((fields) => fields.includes(name)));
  return [...new Set([...(schema.required ?? []), ...(schema.allOf ?? []).flatMap(nested), ...inAllVariants])];
}

/** The times in the schemas that requests use, as the shapes of src/http/times.ts. */
export class TimeShapes {
  /** The shape of each schema that has been visited and has times. */
  named = new Map();
  #schemas;

  constructor(schemas) {
    this.#schemas = schemas;
  }

  /** Returns nothing for a schema without times. */
  of(schema) {
    const name = referenced(schema);
    if (name) {
      if (!this.#hasTimes(schema, new Set())) return undefined;
      if (!this.named.has(name)) this.named.set(name, {}).set(name, this.of(this.#schemas[name]));
      return typeof this.named.get(name) === 'string' ? this.named.get(name) : name;
    }
    const shapes = this.#partsOf(schema).flatMap(([field, part]) => {
      const shape = this.of(part);
      return shape ? [field ? { [field]: shape } : shape] : [];
    });
    return timeKind(schema) ?? (shapes.length > 0 ? shapes.reduce((one, other) => this.#merge(one, other)) : undefined);
  }

  /** Returns the schemas inside one, each with its field's name unless it describes the same value or its items. */
  #partsOf(schema) {
    const { properties = {}, additionalProperties: others, items = [], allOf = [] } = schema;
    const same = [items, allOf, variantsOf(schema)].flat().map((part) => [undefined, part]);
    return [...Object.entries(properties), ...(typeof others === 'object' ? [['*', others]] : []), ...same];
  }

  #hasTimes(schema, seen) {
    const name = referenced(schema);
    if (name) return !seen.has(name) && this.#hasTimes(this.#schemas[name], seen.add(name));
    return Boolean(timeKind(schema)) || this.#partsOf(schema).some(([, part]) => this.#hasTimes(part, seen));
  }

  #merge(one, other) {
    if (!one || one === other) return other;
    if (one in TIME_TYPES && other in TIME_TYPES) return 'time';
    const [merged, added] = [one, other].map((shape) => structuredClone(this.named.get(shape) ?? shape));
    if (typeof merged === 'string' || typeof added === 'string') throw new Error('a value is a time or an object');
    for (const [name, shape] of Object.entries(added)) merged[name] = this.#merge(merged[name], shape);
    return merged;
  }
}
