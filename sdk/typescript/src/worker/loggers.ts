// Connects `console` and logging libraries to the logs of runs. A line must never reach another job's log.
import { AsyncLocalStorage } from 'node:async_hooks';
import { Writable } from 'node:stream';

import { sharedValue } from '../copies.js';
import { warn } from '../errors.js';
import { formatLine } from './log-writer.js';

type Write = (text: string, isError: boolean) => void;
/** `NodeJS.WritableStream`, which a program without the types of Node.js could not compile. */
type LogStream = typeof globalThis extends { process: { stdin: { pipe(destination: infer Stream): unknown } } }
  ? Stream
  : { write(text: string): boolean };

/** Only an adapter sets `storage`, because following a handler's calls slows down every promise. */
const shared = sharedValue<{ storage?: AsyncLocalStorage<Write>; restoreConsole?: () => void }>('logs', () => ({}));

const CONSOLE_METHODS = ['debug', 'info', 'log', 'warn', 'error'] as const;
/** Makes pino set `lastLevel` on its stream. */
const PINO_METADATA = Symbol.for('pino.metadata');
const PINO_WARN = 40;
const WINSTON_LEVEL = Symbol.for('level');
const WINSTON_MESSAGE = Symbol.for('message');
const WINSTON_ERRORS = /^(emerg|alert|crit|error|warn|warning)$/;
const ENTRY_LOG = Symbol.for('campanile.log');

type Entry = { [WINSTON_LEVEL]: string; [WINSTON_MESSAGE]: string; [ENTRY_LOG]?: Write };

/** Calls a handler, so that the adapters find its log. */
export function withLog<Result>(write: Write, handler: () => Result): Result {
  return shared.storage ? shared.storage.run(write, handler) : handler();
}

/**
 * Copies what handlers print with `console` to the logs of their runs. It applies to the jobs that start later.
 * Returns a function that undoes it.
 *
 * The console still prints. Warnings and errors are marked as errors.
 */
export function captureConsole(): () => void {
  if (shared.restoreConsole) return shared.restoreConsole;
  const storage = (shared.storage ??= new AsyncLocalStorage<Write>());
  const originals = CONSOLE_METHODS.map((name) => [name, console[name]] as const);
  for (const [name, original] of originals) {
    console[name] = (...values: unknown[]) => {
      storage.getStore()?.(formatLine(values), name === 'warn' || name === 'error');
      original.apply(console, values);
    };
  }
  return (shared.restoreConsole = () => {
    Object.assign(console, Object.fromEntries(originals));
    shared.restoreConsole = undefined;
  });
}

/**
 * Returns a stream for a logger such as pino. It adds what a handler writes to the log of its run, and drops the rest.
 * It applies to the jobs that start later. For a transport of winston, give it the `logger`.
 *
 * The stream finds the job with `AsyncLocalStorage`, so a logger must write to it at once and on the same thread. While
 * another transport is slow, winston holds entries back, and a job can end before its last ones arrive.
 */
export function jobLogStream(logger?: { write(entry: object): unknown }): LogStream {
  const storage = (shared.storage ??= new AsyncLocalStorage<Write>());
  if (logger) {
    // While any transport is slow, winston holds entries back, and later writes them in another job's context.
    const write = logger.write.bind(logger);
    logger.write = (entry, ...rest: []) => write(Object.assign(entry, { [ENTRY_LOG]: storage.getStore() }), ...rest);
  }
  let hasWarned = false;
  const stream = new Writable({
    // Then winston writes its entries, and not their text.
    objectMode: true,
    // A write that ended later would make the next ones wait, and run them in the wrong job's context.
    write(chunk: string | Uint8Array | Entry, _, done) {
      if (typeof chunk === 'string' || chunk instanceof Uint8Array) {
        storage.getStore()?.(Buffer.from(chunk).toString(), stream.lastLevel >= PINO_WARN);
      } else if (ENTRY_LOG in Object(chunk)) {
        chunk[ENTRY_LOG]?.(formatLine([chunk[WINSTON_MESSAGE]]), WINSTON_ERRORS.test(chunk[WINSTON_LEVEL]));
      } else if (!hasWarned) {
        hasWarned = true;
        warn('jobLogStream drops entries whose job it does not know: call jobLogStream(logger)');
      }
      done();
    },
  }) as Writable & { lastLevel: number };
  return Object.assign(stream, { [PINO_METADATA]: true });
}
