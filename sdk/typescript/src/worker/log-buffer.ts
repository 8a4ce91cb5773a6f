// The lines of one attempt's log that have not been passed on. This module does no I/O.
//
// A flood of lines must never grow the buffer, or push out the start of the log.
import type { LogLine } from '../generated/types.js';

const HEAD_BYTES = 16 << 10;
const BUFFER_BYTES = 256 << 10;
/** A shorter line counts as this long. */
const MIN_LINE_BYTES = 32;

function sizeOf({ text }: LogLine): number {
  return Math.max(Buffer.byteLength(text), MIN_LINE_BYTES);
}

export class LogBuffer {
  /** The lines that start within the log's first `HEAD_BYTES`. */
  readonly #head: LogLine[] = [];
  readonly #rest: LogLine[] = [];
  #written = 0;
  size = 0;

  get lines(): LogLine[] {
    return [...this.#head, ...this.#rest];
  }

  add(line: LogLine): void {
    const size = sizeOf(line);
    (this.#written < HEAD_BYTES ? this.#head : this.#rest).push(line);
    this.#written += size;
    this.size += size;
    while (this.size > BUFFER_BYTES) this.size -= sizeOf(this.#rest.shift() as LogLine);
  }

  /** Removes the lines with this number or a lower one. */
  remove(upTo = Infinity): void {
    for (const lines of [this.#head, this.#rest]) {
      while (lines[0] && lines[0].number <= upTo) this.size -= sizeOf(lines.shift() as LogLine);
    }
  }
}
