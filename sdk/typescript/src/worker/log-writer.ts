// The main thread's side of one attempt's log. A line goes to the lease thread at once, so that it is sent even if the
// handler then blocks the event loop. Lines must never pile up between the threads, where they would delay heartbeats.
import { format } from 'node:util';

import { LogBuffer } from './log-buffer.js';
import type { Lines } from './messages.js';

const LINE_BYTES = 16 << 10;
const TAIL_BYTES = 4096;
/** While the lease thread has not read so many bytes, lines wait here. */
const MAX_BACKLOG_BYTES = 64 << 10;
const RETRY_DELAY_MS = 50;

/** Formats values as `console.log` does, with a line break at the end. */
export function formatLine(values: unknown[]): string {
  try {
    const text = format(...values);
    return text.endsWith('\n') ? text : `${text}\n`;
  } catch {
    return 'a value that cannot be printed\n';
  }
}

function isInsideCharacter(bytes: Buffer, index: number): boolean {
  return ((bytes[index] ?? 0) & 0xc0) === 0x80;
}

/** Splits text between characters, and replaces unpaired surrogates. */
function* piecesOf(text: string): Generator<string> {
  const bytes = Buffer.from(text);
  for (let start = 0, end; start < bytes.length; start = end) {
    for (end = start + LINE_BYTES; isInsideCharacter(bytes, end);) end--;
    yield bytes.toString('utf8', start, end);
  }
}

export class LogWriter {
  readonly #attempt: Pick<Lines, 'key' | 'run' | 'token'>;
  readonly #backlog: Int32Array;
  readonly #post: (message: Lines) => void;
  readonly #buffer = new LogBuffer();
  #count = 0;
  #tail = '';
  #timer: NodeJS.Timeout | undefined;

  constructor(attempt: Pick<Lines, 'key' | 'run' | 'token'>, backlog: Int32Array, post: (message: Lines) => void) {
    this.#attempt = attempt;
    this.#backlog = backlog;
    this.#post = post;
  }

  write(text: string, isError: boolean): void {
    for (const piece of piecesOf(text)) {
      this.#buffer.add({ number: this.#count++, text: piece, error: isError || undefined });
      this.#tail += piece;
      if (this.#tail.length > 2 * TAIL_BYTES) this.#tail = this.#tail.slice(-TAIL_BYTES);
    }
    this.#offer();
  }

  /** Passes on the last lines, and returns the end of the log. */
  end(): string {
    clearTimeout(this.#timer);
    this.#passOn();
    const bytes = Buffer.from(this.#tail);
    let start = Math.max(bytes.length - TAIL_BYTES, 0);
    while (isInsideCharacter(bytes, start)) start++;
    return bytes.toString('utf8', start);
  }

  #offer(): void {
    if (Atomics.load(this.#backlog, 0) < MAX_BACKLOG_BYTES) return this.#passOn();
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      this.#offer();
    }, RETRY_DELAY_MS).unref();
  }

  #passOn(): void {
    const { lines, size } = this.#buffer;
    if (size === 0) return;
    this.#buffer.remove();
    Atomics.add(this.#backlog, 0, size);
    this.#post({ type: 'lines', ...this.#attempt, lines, size });
  }
}
