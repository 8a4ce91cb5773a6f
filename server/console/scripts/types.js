// Generates src/api/schema.d.ts from the OpenAPI document of a running node: npm run types [ENDPOINT]
import { writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

import openapiTS, { astToString } from 'openapi-typescript';

export const TYPES_FILE = fileURLToPath(new URL('../src/api/schema.d.ts', import.meta.url));

/** Drops the descriptions, so that rewording the API does not change the types. */
function withoutDescriptions(key, value) {
  return ['description', 'summary'].includes(key) && typeof value === 'string' ? undefined : value;
}

export async function generateTypes(endpoint) {
  const response = await fetch(`${endpoint}/v1/openapi.json`);
  const document = JSON.parse(await response.text(), withoutDescriptions);
  const types = astToString(await openapiTS(document, { defaultNonNullable: false, emptyObjectsUnknown: true }));
  return `// Generated from the OpenAPI document by \`npm run types\`.\n${types.replace(/^ +/gm, '')}`;
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  writeFileSync(TYPES_FILE, await generateTypes(process.argv[2] ?? 'http://127.0.0.1:7701'));
}
