import type { Schemas } from '../../api/client';
import { plural } from '../../format/text';

export type AlertRule = Schemas['AlertRuleView'];
type Subject = { name: string; page: string[]; query?: Record<string, string> };

/** Puts firing rules first, and the silenced ones last among them. */
export function firingFirst(rules: AlertRule[]): AlertRule[] {
  const rank = ({ firing, silenced_until }: AlertRule): number => (firing ? (silenced_until ? 1 : 0) : 2);
  return rules.toSorted((a, b) => rank(a) - rank(b));
}

export function describeCondition(when: Schemas['AlertCondition']): string {
  if ('consecutive_failures' in when) {
    return when.consecutive_failures === 1
      ? 'A run fails'
      : `${plural(when.consecutive_failures, 'run')} fail in a row`;
  }
  if ('failure_rate' in when) {
    const { ratio, runs = 10 } = when.failure_rate;
    return `At least ${Number((ratio * 100).toPrecision(12))}% of the last ${plural(runs, 'run')} failed`;
  }
  if ('missed' in when) return 'An occurrence is missed';
  if ('not_started_within' in when) return `A run has not started ${when.not_started_within} after it was due`;
  if ('not_finished_within' in when) return `A run has not finished ${when.not_finished_within} after it was due`;
  if ('no_success_for' in when) return `No run has succeeded for ${when.no_success_for}`;
  if ('queue_age' in when) return `A run has waited in a queue for ${when.queue_age}`;
  if ('lateness' in when) return `An occurrence fires more than ${when.lateness} late`;
  if ('node_down' in when) return `A node has been down for ${when.node_down}`;
  if ('worker_lost' in when) return `A machine is lost, and has been silent for ${when.worker_lost}`;
  if ('unfired_events' in when)
    return `An error, a quota or a loop left an event unfired within ${when.unfired_events}`;
  if ('source_faults' in when)
    return `A source is failing, or had a gap or a rejected message within ${when.source_faults}`;
  if ('hook_refusals' in when) return `A hook refused a request within ${when.hook_refusals}`;
  if ('problems' in when) return 'The checks of campanile doctor find a problem';
  if ('unsettled' in when) return 'A run has ended with work in doubt, or owes an undo';
  if ('approval_waiting' in when) return `An approval has waited for ${when.approval_waiting}`;
  const { deviations = 5, runs = 30 } = when.anomaly;
  return `A run's duration is more than ${plural(deviations, 'deviation')} from the median of the last ${runs} runs`;
}

export function labelPairs(labels: Record<string, string> = {}): string {
  return Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .join(', ');
}

/** The rest of a URL is often a credential. One without a host is kept whole in a secret. */
function hostOf(url: string): string {
  const secret = /^\{\{\s*secrets\.(\S+?)\s*\}\}$/.exec(url)?.[1];
  if (secret) return `the URL in the secret ${secret}`;
  return /\/\/(?:[^/?#]*@)?([^/?#]*)/.exec(url)?.[1] ?? url;
}

export function describeReceiver({
  url,
  other_urls = [],
  mail,
  format,
  body,
  group,
  rate,
}: Schemas['AlertReceiver']): string {
  const hosts = [url, ...other_urls].map(hostOf).join(', ');
  const details = [
    mail ? `mail by ${hosts}` : body ? 'its own body' : (format ?? 'json'),
    group && `grouped for ${group}`,
    rate && `at most ${rate}`,
  ];
  return `${mail ? mail.to.join(', ') : hosts} (${details.filter(Boolean).join(', ')})`;
}

export function describeMatch({ when, match: { task, labels = {}, queue } = {} }: AlertRule): string {
  if ('node_down' in when) return 'All nodes';
  if ('problems' in when) return 'The whole cluster';
  if ('queue_age' in when) return queue ? `Queue ${queue}` : 'All queues';
  const pairs = labelPairs(labels);
  if ('worker_lost' in when)
    return `${queue ? `Machines of queue ${queue}` : 'All machines'}${pairs && ` with ${pairs}`}`;
  const kind = 'source_faults' in when ? 'sources' : 'hook_refusals' in when ? 'hooks' : 'tasks';
  const clauses = [task ? `Task ${task}` : `All ${kind}`, pairs && `with ${pairs}`, queue && `of queue ${queue}`];
  return clauses.filter(Boolean).join(' ');
}

/** Returns the name and the page of what an alert is about. */
export function subjectOf({ task, queue, node, source, hook, problem, worker }: Schemas['AlertView']): Subject {
  if (task) return { name: task, page: ['tasks', task] };
  if (worker) return { name: `Machine ${worker}`, page: ['machines'], query: { search: worker } };
  if (problem) return { name: problem, page: ['cluster'] };
  if (source) return { name: `Source ${source}`, page: ['events'], query: { tab: 'sources', search: source } };
  if (hook) return { name: `Hook ${hook}`, page: ['events'], query: { tab: 'hooks' } };
  return queue ? { name: `Queue ${queue}`, page: ['queues', queue] } : { name: `Node ${node}`, page: ['cluster'] };
}
