// Stands for the shop's database: a table is a directory in `data`, and a row is a file that never changes.
import { linkSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';

function directory(table: string): string {
  mkdirSync(`data/${table}`, { recursive: true });
  return `data/${table}`;
}

/** Writes a row unless it exists, and returns the value that it has now. */
export function insertOnce(table: string, key: string | number, value: string): string {
  const row = `${directory(table)}/${key}`;
  const draft = `data/${crypto.randomUUID()}`;
  writeFileSync(draft, value);
  try {
    linkSync(draft, row);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  } finally {
    rmSync(draft);
  }
  return readFileSync(row, 'utf8');
}

export function values(table: string): string[] {
  return readdirSync(directory(table)).map((key) => readFileSync(`data/${table}/${key}`, 'utf8'));
}
