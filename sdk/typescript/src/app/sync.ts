// Sends an app's tasks to a node, which makes the cluster's tasks match them.
import type { Client } from '../client.js';
import { CampanileError, describe, hasCode, warn } from '../errors.js';
import type { TaskSpecSentBack } from '../generated/inputs.js';
import type { AppTask, Change, Synced, SyncRequest } from '../generated/types.js';
import { formatTimes } from '../http/format-times.js';
import { pause } from '../time.js';

/** A node answers `overloaded` while it deletes an earlier task with one of the names, which can take minutes. */
const MAX_OVERLOADED_MINUTES = 10;
const OVERLOADED_PAUSE_MS = 1000;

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

export type SyncResult = Change | 'skipped';

export interface Declared {
  name: string;
  definition: TaskSpecSentBack;
  formerNames: readonly string[];
}

export async function sync(
  client: Client,
  declared: readonly Declared[],
  fields: Omit<SyncRequest, 'tasks'>,
): Promise<Record<string, SyncResult>> {
  const { tasks, warnings } = await send(client, { ...fields, tasks: declared.map(appTask) });
  for (const { message } of warnings) warn(message);
  return Object.fromEntries(tasks.map(({ name, change }) => [name, change ?? 'skipped']));
}

function appTask({ name, formerNames, definition }: Declared): AppTask {
  // The API's schema has any JSON here, so the client cannot find the times by itself.
  return { name, former_names: [...formerNames], definition: formatTimes(name, definition, 'TaskSpecSentBack') };
}

async function send(client: Client, request: SyncRequest): Promise<Synced> {
  let giveUpAt: number | undefined;
  for (;;) {
    try {
      return await client.syncTasks(request);
    } catch (error) {
      if (lacksRoute(error)) throw upgradeError(error);
      if (!isOverloaded(error)) throw error;
      if (giveUpAt === undefined) {
        warn(`sync waits up to ${MAX_OVERLOADED_MINUTES} minutes for the cluster: ${describe(error)}`);
        giveUpAt = performance.now() + MAX_OVERLOADED_MINUTES * 60_000;
      }
      if (performance.now() >= giveUpAt) throw error;
      await pause(OVERLOADED_PAUSE_MS);
    }
  }
}

/** A call whose time ends during its last try has the node's earlier answer as its cause. */
function isOverloaded(error: unknown): boolean {
  const answer = hasCode(error, 'outcome_unknown') ? (error as Error).cause : error;
  return hasCode(answer, 'overloaded');
}

function lacksRoute(error: unknown): error is CampanileError {
  if (!(error instanceof CampanileError)) return false;
  return error.status === 405 || (error.status === 404 && hasCode(error, 'not_found', 'invalid_response'));
}

function upgradeError({ code, detail, status, problem }: CampanileError): CampanileError {
  const advice = 'upgrade the nodes first: a sync needs nodes of 0.7 or later';
  return new CampanileError(code, `${detail} (${advice})`, { status, problem });
}
