// Translates the OpenAPI document into TypeScript. Descriptions are left out, so that rewording changes nothing.
import { fileURLToPath } from 'node:url';

import { format, resolveConfig } from 'prettier';

import { field, requiredFields, TimeShapes, typeName, typeOf, union } from './schemas.mjs';

const HEADER = '// Generated from the OpenAPI document by `make generate`. Do not edit.\n';
const JSON_TYPE = 'application/json';
const NDJSON_TYPE = 'application/x-ndjson';
/** The schema of a line of each NDJSON request for which the document gives none. */
const REQUEST_LINES = { create_batch: { $ref: 'TaskSpecSentBack' }, trigger_batch: { $ref: 'TriggerRequest' } };
/** The query parameters that may be repeated, which their schemas do not say. */
const REPEATED = ['label', 'run_label'];
const TIME_IMPORT = "import type { Duration, Instant } from '../time.js';";

const isJson = (mediaType) => /[/+]json$/.test(mediaType);
const camelCase = (name) => name.toLowerCase().replace(/[-_](.)/g, (_, letter) => letter.toUpperCase());

function typesSource(schemas) {
  const type = (schema) => typeOf(schema, { reference: typeName });
  return Object.entries(schemas)
    .map(([name, schema]) => `export type ${typeName(name)} = ${type(schema)};`)
    .join('\n');
}

/** Returns the types of requests that have times, and the table of where those are. */
function inputsSource(schemas, times) {
  const reference = (name) => `${times.named.has(name) ? '' : 'T.'}${typeName(name)}`;
  const names = [...times.named.keys()].sort();
  const types = names.map(
    (name) => `export type ${typeName(name)} = ${typeOf(schemas[name], { reference, times: true })};`,
  );
  const shapes = names.map((name) => [name, times.named.get(name)]).filter(([, shape]) => typeof shape === 'object');
  return `import type { TimeShape } from '../http/times.js';
    ${TIME_IMPORT}
    import type * as T from './types.js';

    ${types.join('\n')}

    export const TIME_FIELDS: Record<string, TimeShape> = ${JSON.stringify(Object.fromEntries(shapes))};`;
}

/** Returns the media type to use for a body, and the schema of the body or of its lines. JSON is preferred. */
function pickContent(content = {}) {
  const entries = Object.entries(content);
  const [mediaType, media = {}] = entries.find(([type]) => isJson(type)) ?? entries[0] ?? [];
  return { mediaType, schema: media['x-itemSchema'] ?? media.schema ?? {} };
}

function responseOf(responses, schemas) {
  const successes = Object.entries(responses).filter(([status]) => status.startsWith('2'));
  const statuses = successes.map(([status]) => Number(status));
  const bodies = successes.map(([, { content }]) => pickContent(content)).filter(({ mediaType }) => mediaType);
  const { mediaType } = bodies[0] ?? {};
  if (!mediaType) return { statuses, type: 'void' };
  if (mediaType !== NDJSON_TYPE && !isJson(mediaType)) return { statuses, mediaType, type: 'Uint8Array' };
  const types = bodies.map(({ schema }) => typeOf(schema, { reference: (name) => `T.${typeName(name)}`, exact: true }));
  const fields = requiredFields({ oneOf: bodies.map(({ schema }) => schema) }, schemas);
  const type = union(bodies.length < successes.length ? [...types, 'undefined'] : types);
  return { statuses, mediaType, fields, type: mediaType === NDJSON_TYPE ? `${type}[]` : type };
}

/** Returns a method that takes the names in the path, then the body, then the options. */
function methodSource(path, method, described, schemas, times) {
  const { operationId: id, 'x-resend': resend, parameters = [], requestBody, responses } = described;
  const located = (location) => parameters.filter((parameter) => parameter.in === location);
  const query = located('query');
  const headers = located('header');
  // Below a namespace, the client supplies the namespace's name.
  const names = [...path.replace('{ns}/', '').matchAll(/{(\w+)}/g)].map(([, name]) => name);
  const signature = names.map((name) => {
    const isNumber = located('path').find((parameter) => parameter.name === name)?.schema.type === 'integer';
    return `${name}: ${isNumber ? 'number' : 'string'}`;
  });
  const needsOptions = [...query, ...headers].some(({ required }) => required);
  const body = pickContent(requestBody?.content);
  body.schema = REQUEST_LINES[id] ?? body.schema;
  const optionName = (parameter) => (parameter.in === 'header' ? camelCase(parameter.name) : parameter.name);
  const shapes = [...query, ...headers].map((parameter) => [optionName(parameter), times.of(parameter.schema)]);
  const timeFields = [...shapes, ['body', times.of(body.schema)]].filter(([, shape]) => shape);
  const reference = (name) => `${times.named.has(name) ? 'I' : 'T'}.${typeName(name)}`;
  const inputType = (schema) => typeOf(schema, { reference, times: true, exact: true });
  if (requestBody) {
    if (!isJson(body.mediaType) && !body.schema.$ref) throw new Error(`${id}: cannot send ${body.mediaType}`);
    const type = isJson(body.mediaType) ? inputType(body.schema) : `readonly ${inputType(body.schema)}[]`;
    const optional = needsOptions ? `body: ${type} | undefined` : `body?: ${type}`;
    signature.push(requestBody.required ? `body: ${type}` : optional);
  }
  const options = [...query, ...headers].map((parameter) => {
    const type = REPEATED.includes(parameter.name) ? 'string | string[]' : inputType(parameter.schema);
    return field(optionName(parameter), parameter.required, type);
  });
  const ownOptions = options.length > 0 ? ` & { ${options.join(' ')} }` : '';
  signature.push(`options${needsOptions ? '' : '?'}: CallOptions${ownOptions}`);
  const response = responseOf(responses, schemas);
  const operation = {
    id,
    method,
    path,
    resend,
    ...(query.length > 0 && { query: query.map(({ name }) => name) }),
    ...(headers.length > 0 && { headers: Object.fromEntries(headers.map(({ name }) => [camelCase(name), name])) }),
    ...(body.mediaType !== JSON_TYPE && { sends: body.mediaType }),
    ...(response.mediaType !== JSON_TYPE && { returns: response.mediaType }),
    ...(timeFields.length > 0 && { times: Object.fromEntries(timeFields) }),
    ...(String(response.statuses) !== '200' && { statuses: response.statuses }),
    ...(response.fields?.length > 0 && { fields: response.fields }),
  };
  return `
    /** \`${method} ${path}\` */
    ${camelCase(id)}(${signature.join()}): Promise<${response.type}> {
      const operation: Operation = ${JSON.stringify(operation)};
      return this.#send(operation, { ${names.join()} }, ${requestBody ? 'body' : 'undefined'}, options);
    }`;
}

function operationsSource(paths, schemas, times) {
  const methods = Object.entries(paths).flatMap(([path, operations]) =>
    Object.entries(operations).map(([method, operation]) =>
      methodSource(path, method.toUpperCase(), operation, schemas, times),
    ),
  );
  return `import type { CallOptions, Operation, Send } from '../http/call.js';
    ${TIME_IMPORT}
    import type * as I from './inputs.js';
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
  const { schemas } = components;
  const times = new TimeShapes(schemas);
  const sources = {
    'types.ts': typesSource(schemas),
    'operations.ts': operationsSource(paths, schemas, times),
    // The operations have now visited the schemas that requests use.
    'inputs.ts': inputsSource(schemas, times),
  };
  return Promise.all(
    Object.entries(sources).map(async ([name, source]) => {
      const filepath = fileURLToPath(new URL(`../src/generated/${name}`, import.meta.url));
      return [filepath, await format(HEADER + source, { ...(await resolveConfig(filepath)), filepath })];
    }),
  );
}
