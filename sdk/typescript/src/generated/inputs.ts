// Generated from the OpenAPI document by `make generate`. Do not edit.
import type { TimeShape } from '../http/times.js';
import type { Duration, Instant } from '../time.js';
import type * as T from './types.js';

export type AlertCondition =
  | { consecutive_failures: number }
  | { failure_rate: T.FailureRate }
  | { missed: boolean }
  | { not_started_within: Millis }
  | { not_finished_within: Millis }
  | { no_success_for: Millis }
  | { queue_age: Millis }
  | { lateness: Millis }
  | { node_down: Millis }
  | { anomaly: T.Anomaly }
  | { unfired_events: Millis }
  | { source_faults: Millis }
  | { hook_refusals: Millis }
  | { problems: boolean }
  | { unsettled: boolean }
  | { approval_waiting: Millis }
  | { worker_lost: Millis };
export type AlertReceiver = {
  body?: T.Json | null;
  format?: T.AlertFormat;
  group?: Millis | null;
  headers?: Record<string, string | { secret: string }>;
  mail?: T.AlertMail | null;
  other_urls?: string[];
  rate?: T.Rate | null;
  url: string;
};
export type AlertSpecSentBack = {
  for?: Millis | null;
  labels?: T.BTreeMap;
  match?: T.AlertSelector;
  notify?: AlertReceiver | null;
  when: AlertCondition;
  name?: unknown;
  firing?: unknown;
  alerts?: unknown;
  silenced_until?: unknown;
  unsent?: unknown;
  error?: unknown;
  given_up?: unknown;
};
export type BackfillRequest = {
  again?: boolean;
  failed?: boolean;
  from: Timestamp;
  rate?: T.Rate | null;
  to?: Timestamp | null;
};
export type BackupTarget = { keep?: number; keep_for?: Millis | null; labels?: T.BTreeMap; to: string };
export type Breaker = { after: number; key?: string; probe?: Millis };
export type CalendarSpecSentBack = {
  dates?: string[];
  except_dates?: string[];
  hours?: string[];
  labels?: Record<string, string>;
  time_zone?: string | null;
  titles?: Record<string, string>;
  weekdays?: string[];
  windows?: TimeWindow[];
  name?: unknown;
  version?: unknown;
  updated_at?: unknown;
};
export type CatchUp = { grace?: Millis; policy?: T.CatchUpPolicy; window?: Millis };
export type ClaimRequest = {
  ahead?: number;
  busy?: string | null;
  capacity?: number | null;
  claim_id?: string | null;
  completions?: CompleteRun[];
  confirm?: boolean;
  durable?: boolean;
  grace?: Millis | null;
  handlers?: string | null;
  heartbeats?: T.BeatRun[];
  labels?: T.BTreeMap;
  lease?: Millis;
  max?: number;
  queues: string[];
  version?: string | null;
  wait?: Millis;
  worker: string;
  zone?: string | null;
};
export type CompleteRequest = { runs: CompleteRun[]; worker: string };
export type CompleteRun = {
  error?: string | null;
  failure?: T.FailureKind | null;
  outlasts?: boolean;
  output?: T.Json | null;
  output_tail?: string | null;
  progress?: T.Ratio | null;
  progress_data?: T.Json | null;
  result: T.WorkResult;
  retry?: RetryAsked | null;
  run: T.RunId;
  stack?: string | null;
  throttled?: boolean;
  token: T.Token;
  unhandled?: boolean;
  unreadable?: boolean;
  delay?: RetryAsked | null;
};
export type CreateToken = { expires_in?: Millis | null; grants: T.Grant[]; name: string };
export type Debounce = { key?: string | null; max_wait?: Millis | null; shared?: boolean; wait: Millis };
export type Dedup = { key: string; mode?: T.DedupMode; ttl: Millis };
export type ExecLimits = {
  cpu?: Millis | null;
  files?: number | null;
  memory_mib?: number | null;
  processes?: number | null;
};
export type ExecTarget = {
  argv: string[];
  capture?: boolean;
  capture_text?: boolean;
  cwd?: string | null;
  env?: Record<string, string | { secret: string }>;
  labels?: T.BTreeMap;
  limits?: ExecLimits;
  retry?: number[] | null;
  shell?: boolean;
  success?: number[];
  templates?: boolean;
  umask?: string | null;
  user?: string | null;
  vars?: Record<string, string>;
};
export type Millis = Duration;
export type PluginLimits = { fuel?: number; memory_mib?: number; timeout?: Millis };
export type PluginSpec = { hooks?: Trigger[]; limits?: PluginLimits; module: string; version: string };
export type PurgeRunsRequest = { older_than?: Millis | null };
export type PutNamespaceSentBack = {
  networks?: T.NetworkRules | null;
  quota?: Quota | null;
  name?: unknown;
  state?: unknown;
  created_at?: unknown;
  tasks?: unknown;
  live_runs?: unknown;
  idempotency_keys?: unknown;
  delayed_runs?: unknown;
  long_idempotency_keys?: unknown;
  dead_letters?: unknown;
  dead_letter_bytes?: unknown;
  dead_letters_evicted?: unknown;
  dead_letters_expired?: unknown;
  contents?: unknown;
};
export type PutSecret = { hosts?: string[] | null; keep_old?: Millis | null; value: string };
export type QueueSettingsSentBack = {
  concurrency?: number | null;
  lost_after?: Millis | null;
  paused?: boolean;
  rate?: T.Rate | null;
  retention?: Millis | null;
  strict_priority?: boolean;
  weak_after?: Millis | null;
  name?: unknown;
  set?: unknown;
  created_at?: unknown;
  waiting?: unknown;
  leased?: unknown;
  demand?: unknown;
  oldest_waiting?: unknown;
};
export type Quota = {
  dead_letter_bytes?: number | null;
  dead_letters?: number | null;
  delayed_runs?: number | null;
  event_window?: Millis | null;
  events?: number | null;
  live_runs?: number | null;
  long_idempotency_keys?: number | null;
  payload_bytes?: number | null;
  pending_events?: number | null;
  requests_per_second?: number | null;
  tasks?: number | null;
  webhooks_in_flight?: number | null;
};
export type Repeat = {
  every: Millis;
  fail_unless?: string | null;
  max: number;
  until: string;
  while_status?: number[];
};
export type RescheduleRequest = { at?: Timestamp | null; delay?: Millis | null };
export type Retention = { age?: Millis; runs?: number };
export type Retry = { factor?: T.Ratio; initial?: Millis; jitter?: T.Ratio; max?: Millis; max_attempts?: number };
export type RetryAsked = Duration;
export type RunSelection = {
  all?: boolean;
  delayed?: boolean | null;
  dry_run?: boolean;
  labels?: T.BTreeMap;
  max?: number | null;
  page_token?: string | null;
  run_labels?: T.BTreeMap;
  since?: Timestamp | null;
  states?: T.RunState[];
  task?: string | null;
  until?: Timestamp | null;
};
export type RunSteps = { after?: number | null; run: T.RunId; steps?: StepReport[]; token: T.Token };
export type Schedule =
  | { at: Timestamp }
  | { delay: Millis }
  | { every: Millis; except_in?: null | string | string[]; only_in?: null | string | string[]; shift?: null | T.Shift }
  | {
      cron: string;
      dst?: null | T.Dst;
      except_in?: null | string | string[];
      only_in?: null | string | string[];
      shift?: null | T.Shift;
      time_zone?: null | string;
    }
  | {
      except_in?: null | string | string[];
      only_in?: null | string | string[];
      repeat: string;
      shift?: null | T.Shift;
    };
export type Silence = { for: Millis };
export type SourceSeek = {
  next?: number | null;
  partition?: number | null;
  time?: Timestamp | null;
  to?: T.SourceStart | null;
};
export type Step = {
  concurrency?: T.Concurrency | null;
  event?: T.EventWait | null;
  for_each?: T.ForEach | null;
  if?: string | null;
  join?: T.Join;
  needs?: string[];
  optional?: boolean;
  priority?: number | null;
  rate_limit?: T.RateLimit | null;
  repeat?: Repeat | null;
  repeatable?: boolean;
  retry?: Retry | null;
  signal?: T.Signal | null;
  sleep?: Millis | null;
  sleep_until?: string | null;
  target?: Target | null;
  task?: string | null;
  timeout?: Millis | null;
  undo?: Undo | null;
  with?: T.Json | null;
};
export type StepDefaults = {
  concurrency?: T.Concurrency | null;
  priority?: number | null;
  rate_limit?: T.RateLimit | null;
  retry?: Retry | null;
  timeout?: Millis | null;
};
export type StepReport = {
  doubt?: string | null;
  error?: string | null;
  key: string;
  output?: T.Json | null;
  payload?: T.Json | null;
  signal?: T.SignalWait | null;
  sleep?: Millis | null;
  step: string;
  task?: string | null;
  timeout?: Millis | null;
  took?: Millis | null;
};
export type StepsRequest = { runs: RunSteps[]; worker: string };
export type Target =
  | { http: T.HttpTarget }
  | { queue: T.QueueTarget }
  | { exec: ExecTarget }
  | { handler: T.HandlerTarget }
  | { workflow: Workflow }
  | { publish: T.PublishTarget }
  | { backup: BackupTarget }
  | { plugin: T.PluginTarget };
export type TaskSpecSentBack = {
  absent_workers?: T.AbsentWorkers;
  breaker?: Breaker | null;
  broadcast?: T.Broadcast | null;
  callback?: T.HttpTarget | null;
  catch_up?: CatchUp;
  coalesce?: boolean;
  concurrency?: T.Concurrency | null;
  deadline?: Millis | null;
  dedup?: Dedup | null;
  delivery?: T.Delivery;
  description?: string | null;
  durable?: T.Durable | null;
  end_at?: Timestamp | null;
  jitter?: Millis;
  keep_versions?: number | null;
  labels?: Record<string, string>;
  on_end?: string | null;
  on_failure?: string | null;
  on_finish?: T.OnFinish;
  on_success?: string | null;
  overlap?: T.Overlap;
  pause_on_failure?: number | null;
  payload?: T.Json | null;
  priority?: number;
  rate_limit?: T.RateLimit | null;
  remaining?: number | null;
  retention?: Retention;
  retry?: Retry;
  run_labels?: Record<string, string>;
  schedules?: Schedule[];
  shards?: number | null;
  start_at?: Timestamp | null;
  start_by?: Millis | null;
  success_ratio?: T.Ratio | null;
  target: Target;
  timeout?: Millis;
  triggers?: Trigger[];
  id?: unknown;
  namespace?: unknown;
  name?: string;
  version?: unknown;
  state?: 'active' | 'paused' | 'finished' | (string & {});
  created_at?: unknown;
  updated_at?: unknown;
  next?: unknown;
  decided_until?: unknown;
  remaining_fires?: unknown;
  tally?: unknown;
  problem?: unknown;
  status?: unknown;
};
export type TimeWindow = { from: Timestamp; until: Timestamp };
export type Timestamp = Instant;
export type Trigger = {
  debounce?: Debounce | null;
  delay?: Millis | null;
  event: T.EventFilter;
  unless?: T.EventWait | null;
};
export type TriggerRequest = {
  at?: Timestamp | null;
  content_key?: string | null;
  delay?: Millis | null;
  key?: string | null;
  labels?: T.BTreeMap;
  payload?: T.Json | null;
  priority?: number | null;
  task?: string | null;
};
export type Undo = {
  per_item?: boolean;
  retry?: Retry | null;
  target?: Target | null;
  task?: string | null;
  timeout?: Millis | null;
  with?: T.Json | null;
};
export type Workflow = {
  cleanup_timeout?: Millis | null;
  defaults?: StepDefaults;
  fail_fast?: boolean;
  finally?: Record<string, Step>;
  output?: T.Json | null;
  parallel?: number | null;
  steps: Record<string, Step>;
};

export const TIME_FIELDS: Record<string, TimeShape> = {
  AlertCondition: {
    not_started_within: 'duration',
    not_finished_within: 'duration',
    no_success_for: 'duration',
    queue_age: 'duration',
    lateness: 'duration',
    node_down: 'duration',
    unfired_events: 'duration',
    source_faults: 'duration',
    hook_refusals: 'duration',
    approval_waiting: 'duration',
    worker_lost: 'duration',
  },
  AlertReceiver: { group: 'duration' },
  AlertSpecSentBack: { for: 'duration', notify: 'AlertReceiver', when: 'AlertCondition' },
  BackfillRequest: { from: 'instant', to: 'instant' },
  BackupTarget: { keep_for: 'duration' },
  Breaker: { probe: 'duration' },
  CalendarSpecSentBack: { windows: 'TimeWindow' },
  CatchUp: { grace: 'duration', window: 'duration' },
  ClaimRequest: { completions: 'CompleteRun', grace: 'duration', lease: 'duration', wait: 'duration' },
  CompleteRequest: { runs: 'CompleteRun' },
  CompleteRun: { retry: 'duration', delay: 'duration' },
  CreateToken: { expires_in: 'duration' },
  Debounce: { max_wait: 'duration', wait: 'duration' },
  Dedup: { ttl: 'duration' },
  ExecLimits: { cpu: 'duration' },
  ExecTarget: { limits: 'ExecLimits' },
  PluginLimits: { timeout: 'duration' },
  PluginSpec: { hooks: 'Trigger', limits: 'PluginLimits' },
  PurgeRunsRequest: { older_than: 'duration' },
  PutNamespaceSentBack: { quota: 'Quota' },
  PutSecret: { keep_old: 'duration' },
  QueueSettingsSentBack: { lost_after: 'duration', retention: 'duration', weak_after: 'duration' },
  Quota: { event_window: 'duration' },
  Repeat: { every: 'duration' },
  RescheduleRequest: { at: 'instant', delay: 'duration' },
  Retention: { age: 'duration' },
  Retry: { initial: 'duration', max: 'duration' },
  RunSelection: { since: 'instant', until: 'instant' },
  RunSteps: { steps: 'StepReport' },
  Schedule: { at: 'instant', delay: 'duration', every: 'duration' },
  Silence: { for: 'duration' },
  SourceSeek: { time: 'instant' },
  Step: { repeat: 'Repeat', retry: 'Retry', sleep: 'duration', target: 'Target', timeout: 'duration', undo: 'Undo' },
  StepDefaults: { retry: 'Retry', timeout: 'duration' },
  StepReport: { sleep: 'duration', timeout: 'duration', took: 'duration' },
  StepsRequest: { runs: 'RunSteps' },
  Target: { exec: 'ExecTarget', workflow: 'Workflow', backup: 'BackupTarget' },
  TaskSpecSentBack: {
    breaker: 'Breaker',
    catch_up: 'CatchUp',
    deadline: 'duration',
    dedup: 'Dedup',
    end_at: 'instant',
    jitter: 'duration',
    retention: 'Retention',
    retry: 'Retry',
    schedules: 'Schedule',
    start_at: 'instant',
    start_by: 'duration',
    target: 'Target',
    timeout: 'duration',
    triggers: 'Trigger',
  },
  TimeWindow: { from: 'instant', until: 'instant' },
  Trigger: { debounce: 'Debounce', delay: 'duration' },
  TriggerRequest: { at: 'instant', delay: 'duration' },
  Undo: { retry: 'Retry', target: 'Target', timeout: 'duration' },
  Workflow: { cleanup_timeout: 'duration', defaults: 'StepDefaults', finally: { '*': 'Step' }, steps: { '*': 'Step' } },
};
