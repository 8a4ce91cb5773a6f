// Aborts a handler's signal, and finds out whether the handler learns of it. In doubt it has: unfinished work must not
// count as a success.
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { getEventListeners } from 'node:events';
import v8 from 'node:v8';

/** Calls `onSeen` if the abort reaches a listener or interrupts a `fetch`, or if something reads of it later. */
export function abortObserved(controller: AbortController, reason: Error, onSeen: () => void): void {
  const signals = withDependants(controller.signal);
  const listeners = signals.flatMap((signal) => getEventListeners(signal, 'abort'));
  if (listeners.length > 0 && (!listeners.every(isOfFetch) || interruptsFetch(() => controller.abort(reason))))
    onSeen();
  controller.abort(reason);
  for (const signal of signals) observe(signal, ['aborted', 'reason', 'throwIfAborted'], onSeen);
  observe(reason, ['name', 'message'], onSeen);
}

/** Adds the signals that `AbortSignal.any` has made of this one, for which it has no listener. */
function withDependants(signal: AbortSignal): AbortSignal[] {
  const key = Object.getOwnPropertySymbols(signal).find(({ description }) => description === 'kDependantSignals');
  const references: Iterable<WeakRef<AbortSignal>> = (key && Reflect.get(signal, key)) ?? [];
  return [signal, ...[...references].flatMap((one) => one.deref() ?? []).filter(({ aborted }) => !aborted)];
}

/** The listener of a `fetch` may stay after the response. Its source differs between releases of Node.js 26. */
function isOfFetch(listener: unknown): boolean {
  return /acRef\.deref\(\)|signalFollowers\.get\(this\)/.test(String(listener));
}

/** Returns whether `abort` ends a request that is under way, or rejects a `fetch` that has no connection yet. */
function interruptsFetch(abort: () => void): boolean {
  let isInterrupted = false;
  const onError = (): boolean => (isInterrupted = true);
  subscribe('undici:request:error', onError);
  // The abort also closes the streams of a finished request, which have promises of their own.
  const stop = v8.promiseHooks.onSettled(() => (isInterrupted ||= !/webstreams/.test(String(new Error().stack))));
  abort();
  stop();
  unsubscribe('undici:request:error', onError);
  return isInterrupted;
}

function observe<T extends object>(object: T, names: (keyof T)[], onRead: () => void): void {
  for (const name of names) {
    const value = object[name];
    Object.defineProperty(object, name, { get: () => (onRead(), value) });
  }
}
