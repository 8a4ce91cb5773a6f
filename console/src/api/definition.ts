import type { Schemas } from './client';

/** The fields of a task or a version that the cluster sets. */
const READ_ONLY = new Set(
  `id namespace name version state created_at updated_at next decided_until remaining_fires tally problem status
   at by from reason rollback_of`.split(/\s+/),
);

/** Returns the part of a task or a version that users write. */
export function definitionOf(view: Schemas['TaskView'] | Schemas['VersionView']): object {
  return Object.fromEntries(Object.entries(view).filter(([field]) => !READ_ONLY.has(field)));
}

export function describeTarget(target: Schemas['Target']): string {
  if ('http' in target) return `${target.http.method ?? 'POST'} ${target.http.url}`;
  if ('queue' in target) return `Queue ${target.queue.name}`;
  if ('exec' in target) return `Command ${target.exec.argv.join(' ')}`;
  if ('handler' in target) return `Handler ${target.handler.name}`;
  return `Workflow of ${Object.keys(target.workflow.steps).length} steps`;
}

/** Returns whether a definition's own target is a command, which only the `exec` permission may write. */
export function runsCommand(definition: { target?: object }): boolean {
  return 'exec' in (definition.target ?? {});
}
