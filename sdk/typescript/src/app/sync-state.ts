// The options and the state of one call of `sync`, which its parts share.
import type { Client } from '../client.js';

export interface SyncOptions {
  /** Takes over the tasks that something else wrote, unless they are in a set of `campanile apply`. */
  force?: boolean;
  /** Writes nothing, and returns and warns as a real sync would. */
  dryRun?: boolean;
  /** Moves the runs that wait in a task's earlier queues to its current one. */
  move?: boolean;
  /** What a named app does with its tasks that are no longer in the code. Default: `keep`. */
  removed?: 'keep' | 'pause' | 'prune';
}

/** One call of `sync`. `app` is the app's name. */
export interface Sync extends Required<SyncOptions> {
  client: Client;
  app: string | undefined;
  /** The names and former names in the code. */
  names: ReadonlySet<string>;
  /** The tasks that it has paused, or would have without `dryRun`. */
  paused: Set<string>;
}
