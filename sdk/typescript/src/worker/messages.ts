// What the worker's main thread and its lease thread share. An attempt is identified by its key.
import type { Settings } from '../http/settings.js';

export interface ThreadData {
  /** Without `token` if that is a function, which only the main thread can call. */
  settings: Settings;
  hasTokenFunction: boolean;
  worker: string;
  leaseMs: number;
}

/** How an attempt ended. `output` is JSON text. */
export type Result =
  | { result: 'succeed'; output?: string }
  | { result: 'fail'; error: string; retry: string }
  | { result: 'release' | 'decline'; delay?: string };

/** Takes over claimed runs. The lease thread writes each one's `stopAt`: when its work must stop, on `now`'s clock. */
export interface Hold {
  type: 'hold';
  runs: { key: number; run: string; token: number }[];
  stopAt: BigInt64Array;
  beatWithinMs: number;
}

export type ToThread =
  | Hold
  | { type: 'finish'; key: number; result: Result }
  | { type: 'progress'; key: number; progress: number }
  | { type: 'checkpoint'; key: number; number: number; json: string }
  | { type: 'beat' | 'drain' }
  | { type: 'token'; token?: string; error?: string };

export type FromThread =
  | { type: 'ready' | 'needToken' }
  /** `start`: the first heartbeat has confirmed the runs. `free`: the worker no longer holds them. */
  | { type: 'start' | 'free'; keys: number[] }
  | { type: 'stop'; key: number; reason: string }
  /** Settles the checkpoints up to `number`. */
  | { type: 'saved'; key: number; number: number; error?: string }
  | { type: 'error'; message: string };

/** Returns whole milliseconds on a monotonic clock that is the same in all threads. */
export function now(): number {
  return Number(process.hrtime.bigint() / 1_000_000n);
}
