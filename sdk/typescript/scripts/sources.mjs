// Translates the OpenAPI document into TypeScript. Descriptions are left out, so that rewording changes nothing.
import { fileURLToPath } from 'node:url';

import { format, resolveConfig } from 'prettier';

const HEADER = '// Generated from the OpenAPI document by `make generate`. Do not edit.\n';
const JSON_TYPE = 'application/json';
const NDJSON_TYPE = 'application/x-ndjson';
/** The type of a line of each NDJSON request, which the document does not give. */
const REQUEST_LINES = { create_batch: 'T.TaskSpecSentBack' };

const isJson = (mediaType) => /[/+]json$/.test(mediaType);
const camelCase = (name) => name.toLowerCase().replace(/[-_](.)/g, (_, letter) => letter.toUpperCase());
const typeName = (name) => name.replace(/[^A-Za-z0-9]/g, '');
const union = (types) => (types.includes('unknown') ? 'unknown' : [...new Set(types)].join(' | '));
const field = (name, isRequired, type) => `${JSON.stringify(name)}${isRequired ? '' : '?'}: ${type};`;

/** Returns the type of a JSON Schema. `prefix` qualifies the names of other schemas, and is empty in types.ts. */
function typeOf(schema, prefix = '') {
  const nested = (part) => typeOf(part, prefix);
  if (schema.$ref) return prefix + typeName(schema.$ref.split('/').at(-1));
  if (schema.enum) {
    // A later release may add values. `string & {}` admits them, and keeps completion working.
    const laterValues = prefix === '' ? ['(string & {})'] : [];
    return union([...schema.enum.map((value) => JSON.stringify(value)), ...laterValues]);
  }
  if (schema.allOf) return schema.allOf.map((part) => `(${nested(part)})`).join(' & ');
  const variants = schema.oneOf ?? schema.anyOf;
  if (variants && !schema.properties) return union(variants.map(nested));
  if (Array.isArray(schema.type)) return union(schema.type.map((type) => nested({ ...schema, type })));
  if (schema.type === 'array') return `(${nested(schema.items ?? {})})[]`;
  if (schema.type === 'integer') return 'number';
  if (schema.type !== 'object') return schema.type ?? 'unknown';
  const { properties = {}, required = [], additionalProperties: others } = schema;
  const fields = Object.entries(properties).map(([name, part]) => field(name, required.includes(name), nested(part)));
  if (fields.length === 0) return `Record<string, ${others === false ? 'never' : nested(others ?? {})}>`;
  return `{ ${fields.join(' ')} ${others ? '[field: string]: unknown;' : ''} }`;
}

function typesSource(schemas) {
  const types = Object.entries(schemas).map(([name, schema]) => `export type ${typeName(name)} = ${typeOf(schema)};`);
  return types.join('\n');
}

/** Returns the media type to use for a body, and the schema of the body or of its lines. JSON is preferred. */
function pickContent(content = {}) {
  const entries = Object.entries(content);
  const [mediaType, media = {}] = entries.find(([type]) => isJson(type)) ?? entries[0] ?? [];
  return { mediaType, schema: media['x-itemSchema'] ?? media.schema ?? {} };
}

function responseOf(responses) {
  const successes = Object.entries(responses).filter(([status]) => status.startsWith('2'));
  const bodies = successes.map(([, { content }]) => pickContent(content)).filter(({ mediaType }) => mediaType);
  const { mediaType } = bodies[0] ?? {};
  if (!mediaType) return { type: 'void' };
  if (mediaType === NDJSON_TYPE) return { mediaType, type: `${typeOf(bodies[0].schema, 'T.')}[]` };
  if (!isJson(mediaType)) return { mediaType, type: 'Uint8Array' };
  const types = bodies.map(({ schema }) => typeOf(schema, 'T.'));
  return { mediaType, type: union(bodies.length < successes.length ? [...types, 'undefined'] : types) };
}

/** Returns a method that takes the names in the path, then the body, then the options. */
function methodSource(path, method, { operationId: id, parameters = [], requestBody, responses }) {
  const located = (location) => parameters.filter((parameter) => parameter.in === location);
  const [query, headers] = [located('query'), located('header')];
  // Below a namespace, the client supplies the namespace's name.
  const names = [...path.replace('{ns}/', '').matchAll(/{(\w+)}/g)].map(([, name]) => name);
  const signature = names.map((name) => {
    const isNumber = located('path').find((parameter) => parameter.name === name)?.schema.type === 'integer';
    return `${name}: ${isNumber ? 'number' : 'string'}`;
  });
  const needsOptions = [...query, ...headers].some(({ required }) => required);
  const body = pickContent(requestBody?.content);
  if (requestBody) {
    if (!isJson(body.mediaType) && !REQUEST_LINES[id]) throw new Error(`${id}: cannot send ${body.mediaType}`);
    const type = isJson(body.mediaType) ? typeOf(body.schema, 'T.') : `readonly ${REQUEST_LINES[id]}[]`;
    const optional = needsOptions ? `body: ${type} | undefined` : `body?: ${type}`;
    signature.push(requestBody.required ? `body: ${type}` : optional);
  }
  // `label` may be repeated, which its schema does not say.
  const queryType = ({ name, schema }) => (name === 'label' ? 'string | string[]' : typeOf(schema, 'T.'));
  const options = [
    ...query.map((parameter) => field(parameter.name, parameter.required, queryType(parameter))),
    ...headers.map(({ name, required, schema }) => field(camelCase(name), required, typeOf(schema, 'T.'))),
  ];
  const ownOptions = options.length > 0 ? ` & { ${options.join(' ')} }` : '';
  signature.push(`options${needsOptions ? '' : '?'}: CallOptions${ownOptions}`);
  const response = responseOf(responses);
  const operation = {
    id,
    method,
    path,
    ...(query.length > 0 && { query: query.map(({ name }) => name) }),
    ...(headers.length > 0 && { headers: Object.fromEntries(headers.map(({ name }) => [camelCase(name), name])) }),
    ...(body.mediaType !== JSON_TYPE && { sends: body.mediaType }),
    ...(response.mediaType !== JSON_TYPE && { returns: response.mediaType }),
  };
  return `
    /** \`${method} ${path}\` */
    ${camelCase(id)}(${signature.join()}): Promise<${response.type}> {
      const operation = ${JSON.stringify(operation)};
      return this.#send(operation, { ${names.join()} }, ${requestBody ? 'body' : 'undefined'}, options);
    }`;
}

function operationsSource(paths) {
  const methods = Object.entries(paths).flatMap(([path, operations]) =>
    Object.entries(operations).map(([method, operation]) => methodSource(path, method.toUpperCase(), operation)),
  );
  return `import type { CallOptions, Send } from '../http/call.js';
    import type * as T from './types.js';

    /** A call for every operation of the HTTP API. */
    export class Operations {
      readonly #send: Send;

      constructor(send: Send) { this.#send = send; }
      ${methods.join('\n')}
    }`;
}

/** Returns the path and the text of each generated file. */
export async function generateSources(endpoint) {
  const { paths, components } = await (await fetch(`${endpoint}/v1/openapi.json`)).json();
  const sources = { 'types.ts': typesSource(components.schemas), 'operations.ts': operationsSource(paths) };
  return Promise.all(
    Object.entries(sources).map(async ([name, source]) => {
      const filepath = fileURLToPath(new URL(`../src/generated/${name}`, import.meta.url));
      return [filepath, await format(HEADER + source, { ...(await resolveConfig(filepath)), filepath })];
    }),
  );
}
