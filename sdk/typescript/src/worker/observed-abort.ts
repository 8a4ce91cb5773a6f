// Aborts a handler's signal, and finds out whether the handler learns of it.
import { getEventListeners } from 'node:events';

/** Calls `onSeen` if something listens to the signal now, or reads its state later. */
export function abortObserved(controller: AbortController, reason: Error, onSeen: () => void): void {
  const { signal } = controller;
  // `AbortSignal.any` adds no listener.
  const dependants = Object.getOwnPropertySymbols(signal).find(
    ({ description }) => description === 'kDependantSignals',
  );
  if (getEventListeners(signal, 'abort').length > 0 || (dependants && Reflect.get(signal, dependants)?.size)) onSeen();
  controller.abort(reason);
  for (const name of ['aborted', 'reason', 'throwIfAborted'] as const) {
    const value = signal[name];
    Object.defineProperty(signal, name, { get: () => (onSeen(), value) });
  }
}
