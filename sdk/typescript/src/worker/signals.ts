// Drains a worker on a signal. Listening must not keep a process alive that the signal would have ended.
import { constants } from 'node:os';

import { sharedValue } from '../copies.js';

/** A wrapper such as npm forwards a signal that the terminal has also sent to the process. */
const DUPLICATE_MS = 1000;
/** The time after a drain that the program has to clean up and end by itself. */
const EXIT_DELAY_MS = 5000;

/** The listeners of the workers that are running, or whose programs are cleaning up. */
const workerListeners = sharedValue('signalListeners', () => new Set<unknown>());

/** Calls `drain` at the first of these signals. Returns the function to call once the worker has stopped. */
export function drainOnSignals(signals: readonly string[], drain: () => void): () => void {
  let hasSignal = false;
  /** The signal that would have ended the process, had no worker been listening. */
  let fatal: 'SIGTERM' | 'SIGINT' | undefined;
  const stopListening = (): void => signals.forEach((signal) => process.off(signal, onSignal));
  const onSignal = (signal: NodeJS.Signals): void => {
    if (hasSignal) return;
    hasSignal = true;
    const isOnlyForWorkers = process.listeners(signal).every((listener) => workerListeners.has(listener));
    if (isOnlyForWorkers && (signal === 'SIGTERM' || signal === 'SIGINT')) fatal = signal;
    // After that, another signal has its default effect.
    setTimeout(stopListening, DUPLICATE_MS).unref();
    drain();
  };
  const leave = (): void => {
    stopListening();
    workerListeners.delete(onSignal);
    if (!fatal || workerListeners.size > 0) return;
    process.kill(process.pid, fatal);
    // The first process of a container ignores that.
    process.exit(128 + constants.signals[fatal]);
  };
  if (signals.length > 0) workerListeners.add(onSignal);
  // This listener goes first, to see the program's `once` listeners before they remove themselves.
  signals.forEach((signal) => process.prependListener(signal as NodeJS.Signals, onSignal));
  return () => (hasSignal ? void setTimeout(leave, EXIT_DELAY_MS).unref() : leave());
}
