import { isFields, parseJson, withValue, type Fields } from '../format/json';
import { plural } from '../format/text';
import { api, call, textOf, type NamePath, type Schemas } from './client';

/** The label that names the set in which `campanile apply` keeps a task. */
export const SET_LABEL = 'campanile/set';

/** The labels by which `campanile import crontab` finds its tasks again. */
const IMPORT_LABELS = ['crontab', 'crontab-line', 'crontab-queue'];

export function withoutImportLabels(labels: Record<string, string> = {}): Record<string, string> {
  return Object.fromEntries(Object.entries(labels).filter(([key]) => !IMPORT_LABELS.includes(key)));
}

/** The fields of a task or a version that the cluster sets. */
const READ_ONLY = new Set(
  `id namespace name version state created_at updated_at next decided_until remaining_fires tally problem status
   at by from reason rollback_of`.split(/\s+/),
);

/** Returns the part of a task or a version that users write, with all its digits. `view` is a whole answer. */
export function definitionOf(view: Schemas['TaskView'] | Schemas['VersionView']): Fields {
  return Object.fromEntries(
    Object.entries(parseJson(textOf(view)) as Fields).filter(([field]) => !READ_ONLY.has(field)),
  );
}

export async function readVersion(task: NamePath, version: number): Promise<Fields> {
  const params = { path: { ...task, version } };
  return definitionOf(await call(api.GET('/v1/namespaces/{ns}/tasks/{name}/versions/{version}', { params })));
}

/** Treats the fields that only a file has as `campanile apply` does. The node checks the others. */
export function taskOfFile({ kind, ...task }: Fields, name: string, isNew: boolean): Fields {
  if ((kind ?? 'task') !== 'task') throw new Error('kind: only a task can be written here');
  if (name && (task.name ?? name) !== name) throw new Error(`name: this task is named ${name}`);
  const wasReadBack = 'id' in task;
  if ('namespace' in task && !wasReadBack) throw new Error('namespace: a definition cannot choose the namespace');
  // A copy must not join the set of its original, whose next prune would delete it.
  return isNew && wasReadBack && isFields(task.labels)
    ? (withValue(task, ['labels', SET_LABEL], undefined) as Fields)
    : task;
}

export function describeTarget(target: Schemas['Target']): string {
  if ('http' in target) return `${target.http.method ?? 'POST'} ${target.http.url}`;
  if ('queue' in target) return `Queue ${target.queue.name}`;
  if ('exec' in target) return `Command ${target.exec.argv.join(' ')}`;
  if ('handler' in target) return `Handler ${target.handler.name}`;
  if ('publish' in target) return `Topic ${target.publish.topic} of ${target.publish.broker}`;
  if ('backup' in target) return `Backup to ${target.backup.to}, keeping ${target.backup.keep ?? 7}`;
  if ('plugin' in target) return ['Plug-in', target.plugin.name, target.plugin.version].filter(Boolean).join(' ');
  return `Workflow of ${Object.keys(target.workflow.steps).length} steps`;
}

export function describeTrigger({ event, ...rest }: Schemas['Trigger']): string {
  // A definition that is being edited may have the other fields inside `event`.
  const { type, source, if: condition, debounce, delay, unless } = { ...event, ...rest };
  const clauses = [
    `on ${type}${source ? ` from ${source}` : ''}${condition ? ` if ${condition.trim()}` : ''}`,
    debounce && `debounced for ${debounce.wait}`,
    delay && `after ${delay}`,
    unless && `unless ${unless.type} follows`,
  ];
  return clauses.filter(Boolean).join(', ');
}

export function describeBreaker({ after, probe = '30s', key = '{{ task }}' }: Schemas['Breaker']): string {
  const scope = key === '{{ task }}' ? '' : `, for each ${key}`;
  return `Opens after ${plural(after, 'failure')} in a row${scope}. Probes every ${probe}`;
}

export function calendarsOf(schedule: Schemas['Schedule']): string[] {
  return 'at' in schedule || 'delay' in schedule ? [] : [schedule.only_in ?? [], schedule.except_in ?? []].flat();
}

/** Says when a task fires. The node puts the schedules into words. Empty if the task fires only on request. */
export function describeFiring(schedules?: string[], triggers?: Schemas['Trigger'][]): string {
  return [...(schedules ?? []), ...(triggers ?? []).map(describeTrigger)].join('; ');
}

/** Returns the permission that a writer needs for a definition's own target. */
export function permissionToWrite({ target = {} }: { target?: object }): Schemas['Right'] {
  return 'exec' in target ? 'exec' : 'backup' in target ? 'cluster' : 'write';
}
