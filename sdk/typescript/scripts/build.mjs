// Builds `dist`: the ES modules with the lease thread inlined, and the same as CommonJS in `dist/cjs`.
//
// npm runs this before it packs or links the directory. It installs no tools for a linked one, so this script does.
import { execFileSync, execSync } from 'node:child_process';
import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

process.chdir(join(import.meta.dirname, '..'));

const TOOLS = ['typescript', 'esbuild', '@types/node', '@opentelemetry/api'];

/** Installs the locked versions of the build's tools, without those of the tests. */
function installTools() {
  const { devDependencies: all } = JSON.parse(readFileSync('package.json', 'utf8'));
  const devDependencies = Object.fromEntries(TOOLS.map((tool) => [tool, all[tool]]));
  const cwd = mkdtempSync(join(tmpdir(), 'campanile-tools-'));
  try {
    writeFileSync(join(cwd, 'package.json'), JSON.stringify({ devDependencies }));
    cpSync('package-lock.json', join(cwd, 'package-lock.json'));
    // The flags override those of the outer npm, which this one inherits.
    const flags = '--prefix=. --global=false --include=dev --include=optional --ignore-scripts --prefer-offline';
    execSync(`npm install ${flags}`, { cwd, stdio: ['ignore', 2, 2] });
    const filter = (path) => !path.endsWith('.bin');
    cpSync(join(cwd, 'node_modules'), 'node_modules', { recursive: true, filter });
  } finally {
    rmSync(cwd, { recursive: true });
  }
}

if (!TOOLS.every((tool) => existsSync(join('node_modules', tool)))) installTools();
const { buildSync } = await import('esbuild');

rmSync('dist', { recursive: true, force: true });
execFileSync(process.execPath, ['node_modules/typescript/bin/tsc', '--build', '--force'], { stdio: 'inherit' });

// Jest cannot run `import()` without a flag.
const commonJs = { format: 'cjs', platform: 'node', supported: { 'dynamic-import': false } };
const [thread] = buildSync({
  ...commonJs,
  entryPoints: ['dist/worker/thread.js'],
  bundle: true,
  write: false,
}).outputFiles;
writeFileSync('dist/worker/thread-source.js', `export const THREAD_SOURCE = ${JSON.stringify(thread.text)};\n`);

const files = readdirSync('dist', { recursive: true });
const entryPoints = files.filter((file) => file.endsWith('.js')).map((file) => join('dist', file));
buildSync({ ...commonJs, entryPoints, outdir: 'dist/cjs' });
writeFileSync('dist/cjs/package.json', '{ "type": "commonjs" }\n');
for (const file of files.filter((file) => file.endsWith('.d.ts'))) {
  // Without this marker the types also compile for ES5, the default target of TypeScript 5.
  const types = readFileSync(join('dist', file), 'utf8').replace(/^ *#private;\r?\n/gm, '');
  for (const directory of ['dist', 'dist/cjs']) writeFileSync(join(directory, file), types);
}
