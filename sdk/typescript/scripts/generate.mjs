// Writes src/generated from the OpenAPI document of a node that it starts: node generate.mjs BINARY
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';

import { startNode } from '../test/support/node.mjs';
import { generateSources } from './sources.mjs';

const node = await startNode({ binary: process.argv[2] });
try {
  for (const [file, text] of await generateSources(node.endpoint)) {
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, text);
  }
} finally {
  await node.stop();
}
