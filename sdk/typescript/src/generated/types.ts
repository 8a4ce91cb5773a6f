// Generated from the OpenAPI document by `make generate`. Do not edit.
export type Absence = 'lost' | 'signed_off' | 'paused' | 'draining' | (string & {});
export type AbsentWorker = { reason: Absence; worker: string };
export type AbsentWorkers = 'leave_out' | 'wait' | 'fail' | (string & {});
export type AddNode = { id: NodeId; peer: string; votes?: boolean };
export type AlertCondition =
  | { consecutive_failures: number }
  | { failure_rate: FailureRate }
  | { missed: boolean }
  | { not_started_within: Millis }
  | { not_finished_within: Millis }
  | { no_success_for: Millis }
  | { queue_age: Millis }
  | { lateness: Millis }
  | { node_down: Millis }
  | { anomaly: Anomaly }
  | { unfired_events: Millis }
  | { source_faults: Millis }
  | { hook_refusals: Millis }
  | { problems: boolean }
  | { unsettled: boolean }
  | { approval_waiting: Millis }
  | { worker_lost: Millis };
export type AlertFormat = 'json' | 'slack' | 'dingtalk' | 'alertmanager' | (string & {});
export type AlertMail = {
  ehlo?: string | null;
  from: string;
  oauth2?: ClientCredentials | null;
  password?: string | null;
  plaintext?: boolean;
  to: string[];
  username?: string | null;
};
export type AlertReceiver = {
  body?: Json | null;
  format?: AlertFormat;
  group?: Millis | null;
  headers?: Record<string, string | { secret: string }>;
  mail?: AlertMail | null;
  other_urls?: string[];
  rate?: Rate | null;
  url: string;
};
export type AlertRuleView = {
  for?: Millis | null;
  labels?: BTreeMap;
  match?: AlertSelector;
  notify?: AlertReceiver | null;
  when: AlertCondition;
  alerts: AlertView[];
  error?: string | null;
  firing: number;
  given_up?: GivenUp | null;
  name: string;
  silenced_until?: Timestamp | null;
  unsent?: number;
};
export type AlertSelector = { labels?: BTreeMap; queue?: string | null; task?: string | null };
export type AlertSpec = {
  for?: Millis | null;
  labels?: BTreeMap;
  match?: AlertSelector;
  notify?: AlertReceiver | null;
  when: AlertCondition;
};
export type AlertTest = { delivered: boolean; error?: string | null; warnings?: Warning[] };
export type AlertView = {
  hook?: string | null;
  node?: NodeId | null;
  problem?: string | null;
  queue?: string | null;
  since: Timestamp;
  source?: string | null;
  summary: string;
  task?: string | null;
  worker?: string | null;
};
export type Anomaly = { deviations?: Ratio; runs?: number };
export type AppTask = { definition: Json; former_names?: string[]; name: string };
export type AppendLogsRequest = { runs: RunLines[]; worker: string };
export type AppendedLines = { code?: string | null; detail?: string | null; run: RunId };
export type ApprovalView = {
  data?: Json | null;
  fail_unless?: string | null;
  failure?: string | null;
  not_by?: string[];
  parents?: ParentRun[];
  paused?: boolean;
  prompt?: string | null;
  rejected_before?: string | null;
  run: RunId;
  since: Timestamp;
  stale?: StaleResult[];
  step: string;
  task: string;
  until?: Timestamp | null;
};
export type AttemptRecord = {
  ended_at: Timestamp;
  error?: string;
  node: NodeId;
  number: number;
  result: AttemptResult;
  status?: number | null;
  token: Token;
};
export type AttemptResult = 'succeeded' | 'failed' | 'timed_out' | 'cancelled' | 'outcome_unknown' | (string & {});
export type AttemptStart = { at: Timestamp; attempt: number; released?: boolean; worker: string };
export type AuditPage = { items: AuditView[]; next_page_token?: string | null; note?: string | null };
export type AuditView = {
  at: Timestamp;
  by: string;
  count?: number;
  did: string;
  from?: string | null;
  namespace?: string | null;
  reason?: string | null;
  refused?: string | null;
  request?: string | null;
  to?: string;
  version?: number | null;
};
export type BTreeMap = Record<string, string>;
export type BackfillPreview = { already_fired: number; items: Timestamp[]; unknown: number; warnings?: Warning[] };
export type BackfillRequest = {
  again?: boolean;
  failed?: boolean;
  from: Timestamp;
  rate?: Rate | null;
  to?: Timestamp | null;
};
export type BackfillState = 'running' | 'finished' | 'cancelled' | (string & {});
export type BackfillView = {
  by?: string | null;
  created_at: Timestamp;
  deduplicated: number;
  ended_at?: Timestamp | null;
  from: Timestamp;
  id: number;
  left_out: number;
  rate: Rate;
  reason?: string | null;
  started: number;
  state: BackfillState;
  to: Timestamp;
  total: number;
  warnings?: Warning[];
};
export type BackupTarget = { keep?: number; keep_for?: Millis | null; labels?: BTreeMap; to: string };
export type BatchLine =
  { line: number; status: number; task: TaskWritten } | { error: Problem; line: number; status: number };
export type BeatRequest = { runs: BeatRun[]; worker: string };
export type BeatRun = {
  checkpoint?: Json | null;
  progress?: Ratio | null;
  progress_data?: Json | null;
  run: RunId;
  token: Token;
};
export type Beaten = { runs: BeatenRun[] };
export type BeatenRun = {
  code?: string | null;
  expires_in?: Millis | null;
  reason?: string | null;
  run: RunId;
  state: Holding;
  stop_now?: boolean;
};
export type BodyFormat = 'json' | 'form' | 'text' | (string & {});
export type Breaker = { after: number; key?: string; probe?: Millis };
export type Broadcast = { labels?: BTreeMap };
export type BrokerKind = 'nats' | 'kafka' | 'amqp' | 'mqtt' | (string & {});
export type BrokerSpec = {
  kind: BrokerKind;
  labels?: BTreeMap;
  namespaces?: string[];
  password?: string | { secret: string } | null;
  sasl?: SaslMechanism | null;
  secrets_from?: string | null;
  tls?: BrokerTls | null;
  token?: string | { secret: string } | null;
  url: string;
  username?: string | null;
};
export type BrokerTls = { ca?: string | null; certificate?: string | null; key?: string | { secret: string } | null };
export type BrokerView = {
  kind: BrokerKind;
  labels?: BTreeMap;
  namespaces?: string[];
  password?: string | { secret: string } | null;
  sasl?: SaslMechanism | null;
  secrets_from?: string | null;
  tls?: BrokerTls | null;
  token?: string | { secret: string } | null;
  url: string;
  username?: string | null;
  name: string;
};
export type CalendarSpec = {
  dates?: string[];
  except_dates?: string[];
  hours?: string[];
  labels?: Record<string, string>;
  time_zone?: string | null;
  titles?: Record<string, string>;
  weekdays?: string[];
  windows?: TimeWindow[];
};
export type CalendarView = {
  dates?: string[];
  except_dates?: string[];
  hours?: string[];
  labels?: Record<string, string>;
  time_zone?: string | null;
  titles?: Record<string, string>;
  weekdays?: string[];
  windows?: TimeWindow[];
  name: string;
  updated_at: Timestamp;
  version: number;
};
export type CalendarWritten = { change: Change; name: string; warnings?: Warning[] };
export type CalledBy = { run: RunId; step: string };
export type CatchUp = { grace?: Millis; policy?: CatchUpPolicy; window?: Millis };
export type CatchUpPolicy = 'fire_once' | 'fire_all' | 'skip' | (string & {});
export type Change = 'created' | 'updated' | 'unchanged' | 'paused' | 'resumed' | 'deleted' | (string & {});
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
  heartbeats?: BeatRun[];
  labels?: BTreeMap;
  lease?: Millis;
  max?: number;
  queues: string[];
  version?: string | null;
  wait?: Millis;
  worker: string;
  zone?: string | null;
};
export type Claimed = {
  beat_within: Millis;
  cancelled?: Held[];
  cluster_tag?: string | null;
  completions?: CompletedRun[];
  heartbeats?: BeatenRun[];
  order?: WorkerOrder;
  refused?: RefusedQueue[];
  runs: ClaimedRun[];
  timeouts?: Millis[];
};
export type ClaimedJournal = {
  announce?: boolean;
  attempts_left: number;
  first_run?: RunId | null;
  rows: number;
  seed: string;
};
export type ClaimedRun = {
  app?: string | null;
  attempt: number;
  checkpoint?: Json | null;
  confirmed?: boolean;
  event?: CloudEvent | null;
  expires_in: Millis;
  journal?: ClaimedJournal | null;
  labels?: BTreeMap;
  last_attempt?: boolean;
  may_outlast?: boolean;
  occurrence: OccurrenceId;
  part?: Part | null;
  payload?: Json | null;
  queue: string;
  run: RunId;
  scheduled_at: Timestamp;
  task: string;
  times_out_in?: Millis | null;
  token: Token;
  traceparent?: string | null;
  tracestate?: string | null;
  workflow?: StepContext | null;
};
export type ClientAuth = 'basic' | 'post' | (string & {});
export type ClientCredentials = {
  client_auth?: ClientAuth;
  client_id: string;
  client_secret: string | { secret: string };
  params?: Record<string, string>;
  scope?: string | null;
  token_url: string;
};
export type CloudEvent = {
  data?: Json;
  data_base64?: string;
  datacontenttype?: string;
  id: string;
  source: string;
  specversion: string;
  subject?: string;
  time?: string;
  type: string;
  [field: string]: unknown;
};
export type CloudEventPage = { inbox: InboxView; items: CloudEvent[]; next: number; next_page_token?: string | null };
export type ClusterView = {
  applied: number;
  cluster_id: string;
  held?: boolean;
  insecure?: boolean;
  leader?: NodeId | null;
  leaderless_since?: Timestamp | null;
  level: Level;
  live_runs: number;
  membership_pending?: boolean;
  node: NodeId;
  nodes: NodeView[];
  preferred_zone?: string | null;
  removed?: boolean;
  stands_until?: Timestamp | null;
  tasks: number;
  term: number;
  tzdb: string;
  version: string;
  warnings?: Warning[];
};
export type CompleteRequest = { runs: CompleteRun[]; worker: string };
export type CompleteRun = {
  error?: string | null;
  failure?: FailureKind | null;
  outlasts?: boolean;
  output?: Json | null;
  output_tail?: string | null;
  progress?: Ratio | null;
  progress_data?: Json | null;
  result: WorkResult;
  retry?: RetryAsked | null;
  run: RunId;
  stack?: string | null;
  throttled?: boolean;
  token: Token;
  unhandled?: boolean;
  unreadable?: boolean;
  delay?: RetryAsked | null;
};
export type Completed = { runs: CompletedRun[] };
export type CompletedRun = {
  code?: string | null;
  detail?: string | null;
  run: RunId;
  state?: string | null;
  status: number;
  untaken_messages?: number | null;
};
export type Concurrency = { key: string; limit: number; ordered?: boolean };
export type CreateToken = { expires_in?: Millis | null; grants: Grant[]; name: string };
export type DeadAnswer = { more: boolean; runs: DeadRun[] };
export type DeadRequest = {
  dry_run?: boolean;
  max?: number;
  payload?: Json | null;
  runs?: RunId[] | null;
  task?: string | null;
};
export type DeadRun = { code?: string | null; detail?: string | null; replayed_as?: RunId | null; run: RunId };
export type Debounce = { key?: string | null; max_wait?: Millis | null; shared?: boolean; wait: Millis };
export type Dedup = { key: string; mode?: DedupMode; ttl: Millis };
export type DedupMode = 'reject' | 'replace' | 'extend' | (string & {});
export type DeleteTasks = { cancel_runs?: boolean; tasks: SelectedTask[] };
export type DeletedTasks = { items: BatchLine[] };
export type Delivery = 'at_least_once' | 'at_most_once' | (string & {});
export type DigestView = { digest: string; index: number };
export type Dst = 'vixie' | 'skip' | 'twice' | (string & {});
export type Dump = {
  cluster_id: string;
  created_at: Timestamp;
  estimated_rows: number;
  id: string;
  index: number;
  level: number;
  tasks: number;
};
export type Durable = { calls?: string[] };
export type EndedRun = {
  attempts: number;
  error?: string | null;
  finished_at?: Timestamp | null;
  occurrence: OccurrenceId;
  output?: Json | null;
  payload?: Json | null;
  run: RunId;
  scheduled_at: Timestamp;
  state: RunState;
  status?: number | null;
  task: string;
};
export type EraseRequest = { dry_run?: boolean; page_token?: string | null; run_labels: BTreeMap };
export type ErasedRuns = { erased: number; next_page_token?: string | null; remaining: RemainingRun[] };
export type EventFilter = { if?: string | null; source?: string | null; type: string };
export type EventFormat = 'payload' | 'cloudevents' | (string & {});
export type EventId = string;
export type EventMatch = {
  detail?: string | null;
  due_at?: Timestamp | null;
  reason?: Reason | null;
  run?: RunId | null;
  run_state?: RunState | null;
  state?: MatchState | null;
  task: string;
};
export type EventResult = {
  code?: string | null;
  detail?: string | null;
  duplicate: boolean;
  field?: string | null;
  id?: string | null;
  matched: number;
};
export type EventResults = { results: EventResult[] };
export type EventWait = { key?: string | null; match?: string | null; type: string };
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
  labels?: BTreeMap;
  limits?: ExecLimits;
  retry?: number[] | null;
  shell?: boolean;
  success?: number[];
  templates?: boolean;
  umask?: string | null;
  user?: string | null;
  vars?: Record<string, string>;
};
export type FailureKind = 'error' | 'refused' | 'unknown' | 'stopped' | (string & {});
export type FailureRate = { ratio: Ratio; runs?: number };
export type Finding = { code: string; field?: string | null; message: string; kind: string; name: string };
export type FinishSignIn = {
  code?: string | null;
  error?: string | null;
  error_description?: string | null;
  iss?: string | null;
  state?: string;
};
export type ForEach = { items: Json; max_failures?: number; parallel?: number | null };
export type Forecast = {
  incomplete: boolean;
  items: ForecastItem[];
  minutes: ForecastMinute[];
  total: number;
  until: Timestamp;
};
export type ForecastItem = { due_at: Timestamp; scheduled_at: Timestamp; task: string };
export type ForecastMinute = { count: number; minute: Timestamp };
export type GivenUp = { at: Timestamp; count: number; error: string };
export type Grant = { namespace?: string | null; queues?: string[]; role: string };
export type HandlerTarget = { labels?: BTreeMap; name: string };
export type Held = { run: RunId; token: Token };
export type HmacAlgorithm = 'sha1' | 'sha256' | 'sha512' | (string & {});
export type Holding = 'ok' | 'cancel' | 'lost' | 'refused' | (string & {});
export type HookHmac = {
  algorithm?: HmacAlgorithm;
  header: string;
  prefix?: string | null;
  signed?: string | null;
  timestamp_header?: string | null;
};
export type HookSpec = {
  hmac?: HookHmac | null;
  id_header?: string | null;
  labels?: BTreeMap;
  scheme?: SignatureScheme;
  secret: string;
  type: string;
};
export type HookView = {
  hmac?: HookHmac | null;
  id_header?: string | null;
  labels?: BTreeMap;
  scheme?: SignatureScheme;
  secret: string;
  type: string;
  accepted?: number;
  duplicates?: number;
  name: string;
  refusals?: RejectedMessage[];
  refused?: number;
};
export type HttpMethod = 'POST' | 'GET' | 'PUT' | 'PATCH' | 'DELETE' | (string & {});
export type HttpTarget = {
  body?: BodyFormat;
  capture?: boolean;
  capture_text?: boolean;
  follow_redirects?: boolean;
  format?: EventFormat;
  headers?: Record<string, string | { secret: string }>;
  method?: HttpMethod;
  oauth2?: ClientCredentials | null;
  reach_denied?: boolean;
  signing_secret?: string | { secret: string } | null;
  templates?: boolean;
  url: string;
};
export type InboxView = { backlog: number; dropped: number; pending: number; stored: number; unfired?: number };
export type JobLine =
  { job: Triggered; line: number; status: number } | { error: Problem; line: number; status: number };
export type Join = 'all' | 'strict' | 'always' | 'first' | (string & {}) | number;
export type Json = unknown;
export type KeptMessageView = {
  at: Timestamp;
  body?: string | null;
  body_base64?: string | null;
  code: string;
  content_type?: string | null;
  detail: string;
  headers: Record<string, string>;
  id: string;
  topic: string;
  truncated?: boolean;
};
export type Kind = 'fired' | 'skipped' | 'missed' | 'paused' | 'deduplicated' | (string & {});
export type LedgerLineView = {
  backfill?: boolean;
  count: number;
  detail?: string | null;
  event?: CloudEvent | null;
  kind: Kind;
  last: Timestamp;
  occurrence_id?: OccurrenceId | null;
  origin: OriginView;
  reason?: Reason | null;
  run?: RunId | null;
  run_state?: RunState | null;
  scheduled_at: Timestamp;
  version?: number | null;
};
export type LedgerView = {
  decided_until?: Timestamp | null;
  folded: Tally;
  items: LedgerLineView[];
  next_page_token?: string | null;
  tally: Tally;
  task_id: TaskId;
};
export type LeftOut = { count: number; workers: AbsentWorker[] };
export type Level = number;
export type LoadSample = { at: Timestamp; decisions: number; requests: number; webhooks: number };
export type LogLine = { error?: boolean; number: number; text: string };
export type LogsAppended = { runs: AppendedLines[] };
export type MachineReport = {
  any_task?: boolean;
  instance: string;
  more_tasks?: number;
  place?: string | null;
  queues: string[];
  running?: number;
  signs_off?: boolean;
  tasks?: string[];
};
export type MachineRun = { run: RunId; started_at: Timestamp; state: RunState; task: string };
export type MachineStatus = { duplicate?: boolean; order: WorkerOrder; replaced?: boolean; taken?: boolean };
export type MachineView = {
  any_task: boolean;
  duplicate: boolean;
  last_runs: MachineRun[];
  more_tasks: number;
  running: number;
  signed_off_at?: Timestamp | null;
  tasks: string[];
};
export type MatchSelection = {
  force?: boolean;
  id?: string | null;
  page_token?: string | null;
  reason?: Reason | null;
  state?: MatchState | null;
};
export type MatchState = 'delayed' | 'waiting' | 'unfired' | (string & {});
export type MatchView = {
  accepted_at: Timestamp;
  detail?: string | null;
  due_at?: Timestamp | null;
  event: CloudEvent;
  expires_at?: Timestamp | null;
  reason?: Reason | null;
  state: MatchState;
};
export type MessageSelection = { id?: string | null; page_token?: string | null };
export type Millis = string;
export type NamespaceState = 'active' | 'deleting' | (string & {});
export type NamespaceView = {
  contents?: Record<string, number>;
  created_at?: Timestamp | null;
  dead_letter_bytes?: number;
  dead_letters?: number;
  dead_letters_evicted?: number;
  dead_letters_expired?: number;
  delayed_runs?: number;
  idempotency_keys: number;
  live_runs: number;
  long_idempotency_keys?: number;
  name: string;
  networks?: NetworkRules | null;
  quota?: Quota | null;
  state: NamespaceState;
  tasks: number;
};
export type Namespaces = { items: NamespaceView[] };
export type NetworkRules = { allow?: string[]; deny?: string[]; proxy?: string | null };
export type NextView = { due_at: Timestamp; scheduled_at: Timestamp };
export type NodeId = number;
export type NodeLoad = {
  clock_skew_ms?: number | null;
  disk_free_bytes: number;
  disk_full: boolean;
  disk_total_bytes: number;
  error?: string | null;
  lag?: number | null;
  node: NodeId;
  samples: LoadSample[];
};
export type NodeView = {
  answers?: boolean | null;
  api: string;
  asks_callers?: boolean | null;
  clock_skew_ms?: number | null;
  connect_error?: string | null;
  distrust?: string | null;
  id: NodeId;
  lag?: number | null;
  peer: string;
  role: Role;
  shards: number;
  stalled?: boolean;
  up: boolean;
  zone?: string | null;
};
export type OccurrenceId = string;
export type OnFinish = 'keep' | 'delete' | (string & {});
export type OriginView = 'schedule' | 'manual' | 'event' | (string & {});
export type Outage = { from: Timestamp; until: Timestamp };
export type Overlap = 'allow' | 'skip' | 'buffer_one' | 'buffer_all' | 'cancel_other' | (string & {});
export type PageAlertRuleView = { items: AlertRuleView[]; next_page_token?: string | null };
export type PageApprovalView = { items: ApprovalView[]; next_page_token?: string | null };
export type PageBackfillView = { items: BackfillView[]; next_page_token?: string | null };
export type PageBrokerView = { items: BrokerView[]; next_page_token?: string | null };
export type PageCalendarView = { items: CalendarView[]; next_page_token?: string | null };
export type PageEventMatch = { items: EventMatch[]; next_page_token?: string | null };
export type PageFinding = { items: Finding[]; next_page_token?: string | null };
export type PageHookView = { items: HookView[]; next_page_token?: string | null };
export type PageKeptMessageView = { items: KeptMessageView[]; next_page_token?: string | null };
export type PageMatchView = { items: MatchView[]; next_page_token?: string | null };
export type PageNodeLoad = { items: NodeLoad[]; next_page_token?: string | null };
export type PageOutage = { items: Outage[]; next_page_token?: string | null };
export type PagePauseView = { items: PauseView[]; next_page_token?: string | null };
export type PagePluginView = { items: PluginView[]; next_page_token?: string | null };
export type PageQueueView = { items: QueueView[]; next_page_token?: string | null };
export type PageRoleView = { items: RoleView[]; next_page_token?: string | null };
export type PageRunCounts = { items: RunCounts[]; next_page_token?: string | null };
export type PageRunView = { items: RunView[]; next_page_token?: string | null };
export type PageSecretView = { items: SecretView[]; next_page_token?: string | null };
export type PageSignInProvider = { items: SignInProvider[]; next_page_token?: string | null };
export type PageSourceView = { items: SourceView[]; next_page_token?: string | null };
export type PageStepView = { items: StepView[]; next_page_token?: string | null };
export type PageTaskStorage = { items: TaskStorage[]; next_page_token?: string | null };
export type PageTaskView = { items: TaskView[]; next_page_token?: string | null };
export type PageTokenView = { items: TokenView[]; next_page_token?: string | null };
export type PageVersionInfo = { items: VersionInfo[]; next_page_token?: string | null };
export type PageWorkerView = { items: WorkerView[]; next_page_token?: string | null };
export type ParentRun = { run: RunId; task: string };
export type Part = { index: number; of: RunId; total: number };
export type PartsView = { failed: number; needed: number; succeeded: number; total: number };
export type PauseView = {
  paused_at: Timestamp;
  paused_by?: string | null;
  reason?: string | null;
  resumed_at?: Timestamp | null;
  resumed_by?: string | null;
};
export type PlannedStep = { action: string; items?: number | null; step: string; why?: string };
export type PluginLimits = { fuel?: number; memory_mib?: number; timeout?: Millis };
export type PluginSpec = { hooks?: Trigger[]; limits?: PluginLimits; module: string; version: string };
export type PluginTarget = { labels?: BTreeMap; name: string; version?: string | null };
export type PluginVersionView = {
  bytes: number;
  hooks: Trigger[];
  installed_at: Timestamp;
  limits: PluginLimits;
  sha256: string;
  version: string;
};
export type PluginView = { name: string; versions: PluginVersionView[] };
export type Preview = { items: NextView[]; schedules?: string[] };
export type PriorityRequest = { priority: number };
export type Problem = {
  code: string;
  detail: string;
  field?: string | null;
  retryable: boolean;
  status: number;
  title: string;
  type: string;
  [field: string]: unknown;
};
export type PublishTarget = {
  broker: string;
  exchange?: string | null;
  format?: EventFormat;
  templates?: boolean;
  topic: string;
};
export type PurgeRunsRequest = { older_than?: Millis | null };
export type PurgedRuns = { left: number; more: boolean; removed: number };
export type PutNamespace = { networks?: NetworkRules | null; quota?: Quota | null };
export type PutRole = { more_rights?: Right[]; rights: Right[]; tokens_expire_with_maker?: boolean | null };
export type PutSecret = { hosts?: string[] | null; keep_old?: Millis | null; value: string };
export type QueueSettings = {
  concurrency?: number | null;
  lost_after?: Millis | null;
  paused?: boolean;
  rate?: Rate | null;
  retention?: Millis | null;
  strict_priority?: boolean;
  weak_after?: Millis | null;
};
export type QueueTarget = { fair_key?: string | null; labels?: BTreeMap; name: string };
export type QueueView = {
  concurrency?: number | null;
  created_at: Timestamp;
  demand?: number;
  leased: number;
  lost_after?: Millis | null;
  name: string;
  oldest_waiting?: Timestamp | null;
  paused: boolean;
  rate?: Rate | null;
  retention?: Millis | null;
  set?: string | null;
  strict_priority?: boolean;
  waiting: number;
  weak_after?: Millis | null;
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
export type Rate = string;
export type RateLimit = { key: string; rate: Rate };
export type Ratio = number;
export type Reason =
  | 'overlap'
  | 'buffer_full'
  | 'beyond_window'
  | 'policy_skip'
  | 'coalesced'
  | 'paused'
  | 'deduplicated'
  | 'not_started'
  | 'replaced'
  | 'calendar'
  | 'debounced'
  | 'withdrawn'
  | 'filter_error'
  | 'chain_too_deep'
  | 'rejected'
  | (string & {});
export type RecentRun = { id: RunId; scheduled_at: Timestamp; state: RunState };
export type RefusedQueue = { code: string; detail: string; queue: string };
export type RejectRequest = { reason?: string };
export type RejectedMessage = { at: Timestamp; code: string; detail: string; id: string };
export type RemainingReason = 'live' | 'unsettled' | (string & {});
export type RemainingRun = { reason: RemainingReason; run: RunId };
export type Removed = 'keep' | 'pause' | 'prune' | (string & {});
export type Repeat = {
  every: Millis;
  fail_unless?: string | null;
  max: number;
  until: string;
  while_status?: number[];
};
export type RescheduleRequest = { at?: Timestamp | null; delay?: Millis | null };
export type ResultsView = {
  consecutive_failures: number;
  deduplicated_jobs?: number;
  last_finished_at?: Timestamp | null;
  last_result?: RunState | null;
  last_run?: RunId | null;
  last_success?: Timestamp | null;
  needed_for?: string | null;
  recent_runs?: RecentRun[];
  schedules?: string[];
};
export type ResumeAction = 'undo' | 'expire' | 'miss' | 'repeat' | 'fire' | 'start' | 'continue' | (string & {});
export type ResumeItem = {
  action: ResumeAction;
  count: number;
  detail: string;
  first: Timestamp;
  namespace: string;
  run?: RunId | null;
  task: string;
};
export type ResumePreview = {
  held: boolean;
  items: ResumeItem[];
  since?: Timestamp | null;
  unlisted: number;
  waiting_events: number;
};
export type Retention = { age?: Millis; runs?: number };
export type Retry = { factor?: Ratio; initial?: Millis; jitter?: Ratio; max?: Millis; max_attempts?: number };
export type RetryAsked = string;
export type RetryFrom = 'failed' | 'undo' | (string & {}) | string[];
export type RetryPlan = { refusal?: string | null; steps: PlannedStep[]; warnings?: Warning[] };
export type RetryRequest = {
  force?: boolean;
  from?: RetryFrom | null;
  keep?: string[];
  payload?: Json | null;
  resend?: boolean;
  version?: RetryVersion | null;
};
export type RetryVersion = 'same' | 'latest' | (string & {});
export type Right =
  | 'read'
  | 'write'
  | 'run'
  | 'exec'
  | 'work'
  | 'operate'
  | 'observe'
  | 'namespaces'
  | 'cluster'
  | 'access'
  | 'audit'
  | 'reach'
  | 'capture'
  | 'plugins'
  | (string & {});
export type Role = 'leader' | 'follower' | 'learner' | (string & {});
export type RoleView = {
  built_in: boolean;
  more_rights?: Right[];
  name: string;
  rights: Right[];
  tokens_expire_with_maker?: boolean;
};
export type RollbackRequest = { version: number };
export type RunCounts = {
  cancelled: number;
  failed: number;
  max_lateness_ms: number;
  minute: Timestamp;
  missed: number;
  succeeded: number;
  timed_out: number;
};
export type RunEvent = {
  at: Timestamp;
  attempt: number;
  id: EventId;
  run: RunId;
  state: RunState;
  task: string;
  workflow_run?: RunId | null;
};
export type RunEventPage = { items: RunEvent[]; next: EventId };
export type RunId = string;
export type RunLines = { lines: LogLine[]; run: RunId; token: Token };
export type RunLog = {
  attempt: number;
  ended: boolean;
  items: LogLine[];
  next: number;
  node: NodeId;
  unreachable?: NodeId[];
};
export type RunSelection = {
  all?: boolean;
  delayed?: boolean | null;
  dry_run?: boolean;
  labels?: BTreeMap;
  max?: number | null;
  page_token?: string | null;
  run_labels?: BTreeMap;
  since?: Timestamp | null;
  states?: RunState[];
  task?: string | null;
  until?: Timestamp | null;
};
export type RunState =
  'pending' | 'running' | 'retrying' | 'succeeded' | 'failed' | 'cancelled' | 'timed_out' | 'missed' | (string & {});
export type RunSteps = { after?: number | null; run: RunId; steps?: StepReport[]; token: Token };
export type RunStepsResult = {
  announce?: boolean;
  attempts_left: number;
  cancelled?: boolean;
  code?: string | null;
  detail?: string | null;
  full?: boolean;
  next?: number | null;
  run: RunId;
  status: number;
  steps: StepView[];
};
export type RunView = {
  attempt: number;
  attempts: AttemptRecord[];
  backfill?: boolean;
  callback?: TaskId | null;
  called_by?: CalledBy | null;
  cancelled_by?: Timestamp | null;
  caused_by?: RunId | null;
  delayed?: boolean;
  due_at: Timestamp;
  durable?: boolean;
  ending?: RunState | null;
  erased?: boolean;
  error?: string | null;
  event?: CloudEvent | null;
  failed_undos?: number;
  fencing_token: Token;
  finished_at?: Timestamp | null;
  fired_at: Timestamp;
  followed_by?: RunId[];
  id: RunId;
  in_doubt?: number;
  labels?: BTreeMap;
  left_out?: LeftOut | null;
  node: NodeId;
  occurrence_id: OccurrenceId;
  origin: OriginView;
  output?: Json | null;
  output_tail?: string | null;
  part?: Part | null;
  parts?: PartsView | null;
  paused?: boolean;
  payload?: Json | null;
  priority?: number | null;
  progress?: Ratio | null;
  progress_data?: Json | null;
  queue?: string | null;
  replaced_by?: RunId | null;
  retried_as?: RunId | null;
  retry_at?: Timestamp | null;
  retry_of?: RunId | null;
  returns?: number;
  scheduled_at: Timestamp;
  settled_as_made?: boolean;
  stack?: string | null;
  starts?: AttemptStart[];
  state: RunState;
  steps?: StepCounts | null;
  submitted_at?: Timestamp | null;
  task?: string | null;
  task_id: TaskId;
  undo_owed?: boolean;
  unsettled?: UnsettledWork[];
  version: number;
  warnings?: Warning[];
  webhook_id?: string | null;
  work_id?: OccurrenceId | null;
  worker?: string | null;
  workflow?: StepContext | null;
};
export type SaslMechanism = 'plain' | 'scram-sha-256' | 'scram-sha-512' | (string & {});
export type Schedule =
  | { at: Timestamp }
  | { delay: Millis }
  | { every: Millis; except_in?: null | string | string[]; only_in?: null | string | string[]; shift?: null | Shift }
  | {
      cron: string;
      dst?: null | Dst;
      except_in?: null | string | string[];
      only_in?: null | string | string[];
      shift?: null | Shift;
      time_zone?: null | string;
    }
  | { except_in?: null | string | string[]; only_in?: null | string | string[]; repeat: string; shift?: null | Shift };
export type SecretView = { changed_at: Timestamp; hosts?: string[]; name: string; old_until?: Timestamp | null };
export type SelectedRun = {
  code?: string | null;
  detail?: string | null;
  retried_as?: RunId | null;
  run: RunId;
  skipped?: boolean;
};
export type SelectedRuns = { next_page_token?: string | null; runs: SelectedRun[] };
export type SelectedTask = { id: TaskId; version?: number | null };
export type Session = {
  authentication: boolean;
  expires_at?: Timestamp | null;
  name: string;
  node: NodeId;
  permissions: Right[];
};
export type SettleRequest = {
  item?: number | null;
  made: boolean;
  output?: Json | null;
  step?: string | null;
  undo?: boolean;
  work_id?: string | null;
};
export type Settled = { done: number; left: Record<string, number>; next_page_token?: string | null };
export type ShardMap = { owners: NodeId[] };
export type Shift = 'next' | 'previous' | (string & {});
export type SignInProvider = { caller_prefix: string; name: string; sign_out_url?: string | null };
export type SignInRedirect = { url: string };
export type Signal = { fail_unless?: string | null; not_by_starter?: boolean; prompt?: string | null };
export type SignalRequest = { comment?: string; key?: string | null; output?: Json | null };
export type SignalWait = { name?: string | null; prompt?: string | null };
export type SignatureScheme = 'standard_webhooks' | 'github' | 'stripe' | 'slack' | 'hmac' | (string & {});
export type Silence = { for: Millis };
export type SourceGap = { at: Timestamp; detail: string; messages?: number | null };
export type SourcePartition = { id: number; lag: number; next: number };
export type SourceSeek = {
  next?: number | null;
  partition?: number | null;
  time?: Timestamp | null;
  to?: SourceStart | null;
};
export type SourceSpec = {
  broker: string;
  content_type?: string | null;
  labels?: BTreeMap;
  paused?: boolean;
  start?: SourceStart;
  stream?: string | null;
  topic: string;
  type?: string | null;
};
export type SourceStart = 'earliest' | 'latest' | (string & {});
export type SourceState = 'starting' | 'reading' | 'failing' | 'paused' | (string & {});
export type SourceView = {
  broker: string;
  content_type?: string | null;
  labels?: BTreeMap;
  paused?: boolean;
  start?: SourceStart;
  stream?: string | null;
  topic: string;
  type?: string | null;
  accepted: number;
  duplicates: number;
  error?: string | null;
  failing_since?: Timestamp | null;
  gap_count?: number;
  gaps?: SourceGap[];
  kept?: number;
  lost?: number;
  name: string;
  node: NodeId;
  partitions: SourcePartition[];
  rejected: number;
  rejects: RejectedMessage[];
  seeks?: SourceSeek[];
  state: SourceState;
  warning?: string | null;
};
export type StaleResult = { input?: Json | null; step: string };
export type StartSignIn = { provider: string; return_to: string };
export type Step = {
  concurrency?: Concurrency | null;
  event?: EventWait | null;
  for_each?: ForEach | null;
  if?: string | null;
  join?: Join;
  needs?: string[];
  optional?: boolean;
  priority?: number | null;
  rate_limit?: RateLimit | null;
  repeat?: Repeat | null;
  repeatable?: boolean;
  retry?: Retry | null;
  signal?: Signal | null;
  sleep?: Millis | null;
  sleep_until?: string | null;
  target?: Target | null;
  task?: string | null;
  timeout?: Millis | null;
  undo?: Undo | null;
  with?: Json | null;
};
export type StepContext = { item?: number | null; run: RunId; step: string; task: string; undo?: boolean };
export type StepCounts = {
  blocked?: number;
  cancelled?: number;
  failed?: number;
  running?: number;
  skipped?: number;
  succeeded?: number;
  total: number;
  waiting?: number;
};
export type StepDefaults = {
  concurrency?: Concurrency | null;
  priority?: number | null;
  rate_limit?: RateLimit | null;
  retry?: Retry | null;
  timeout?: Millis | null;
};
export type StepReport = {
  doubt?: string | null;
  error?: string | null;
  key: string;
  output?: Json | null;
  payload?: Json | null;
  signal?: SignalWait | null;
  sleep?: Millis | null;
  step: string;
  task?: string | null;
  timeout?: Millis | null;
  took?: Millis | null;
};
export type StepState =
  'waiting' | 'running' | 'succeeded' | 'failed' | 'cancelled' | 'skipped' | 'blocked' | (string & {});
export type StepView = {
  awaits_signal?: boolean;
  comment?: string | null;
  data?: Json | null;
  fail_unless?: string | null;
  finally?: boolean;
  finished_at?: Timestamp | null;
  handled?: boolean;
  item?: number | null;
  items?: StepCounts | null;
  kept?: boolean;
  key?: string | null;
  kind?: string | null;
  needs?: string[];
  optional?: boolean;
  outcome_unknown?: boolean;
  output?: Json | null;
  prompt?: string | null;
  rounds?: number | null;
  run?: RunId | null;
  signalled_by?: string | null;
  stale?: boolean;
  started_at?: Timestamp | null;
  state: StepState;
  step: string;
  timed_out?: boolean;
  undo?: StepView | null;
  undone_first?: StepView | null;
  until?: Timestamp | null;
  why?: string | null;
  work_id?: OccurrenceId | null;
};
export type StepsRequest = { runs: RunSteps[]; worker: string };
export type StepsResponse = { runs: RunStepsResult[] };
export type SyncRequest = {
  app?: string | null;
  dry_run?: boolean;
  force?: boolean;
  move_runs?: boolean;
  queues?: string[];
  removed?: Removed;
  tasks: AppTask[];
};
export type Synced = { tasks: SyncedTask[]; warnings: Warning[] };
export type SyncedTask = { change?: Change | null; name: string };
export type Tally = {
  beyond_window: number;
  buffer_full: number;
  calendar?: number;
  chain_too_deep?: number;
  coalesced: number;
  debounced?: number;
  deduplicated?: number;
  events?: number;
  filter_error?: number;
  fired: number;
  not_started?: number;
  overlap: number;
  paused: number;
  policy_skip: number;
  rejected?: number;
  triggered: number;
  withdrawn?: number;
};
export type Target =
  | { http: HttpTarget }
  | { queue: QueueTarget }
  | { exec: ExecTarget }
  | { handler: HandlerTarget }
  | { workflow: Workflow }
  | { publish: PublishTarget }
  | { backup: BackupTarget }
  | { plugin: PluginTarget };
export type TaskId = string;
export type TaskSpec = {
  absent_workers?: AbsentWorkers;
  breaker?: Breaker | null;
  broadcast?: Broadcast | null;
  callback?: HttpTarget | null;
  catch_up?: CatchUp;
  coalesce?: boolean;
  concurrency?: Concurrency | null;
  deadline?: Millis | null;
  dedup?: Dedup | null;
  delivery?: Delivery;
  description?: string | null;
  durable?: Durable | null;
  end_at?: Timestamp | null;
  jitter?: Millis;
  keep_versions?: number | null;
  labels?: Record<string, string>;
  on_end?: string | null;
  on_failure?: string | null;
  on_finish?: OnFinish;
  on_success?: string | null;
  overlap?: Overlap;
  pause_on_failure?: number | null;
  payload?: Json | null;
  priority?: number;
  rate_limit?: RateLimit | null;
  remaining?: number | null;
  retention?: Retention;
  retry?: Retry;
  run_labels?: Record<string, string>;
  schedules?: Schedule[];
  shards?: number | null;
  start_at?: Timestamp | null;
  start_by?: Millis | null;
  success_ratio?: Ratio | null;
  target: Target;
  timeout?: Millis;
  triggers?: Trigger[];
};
export type TaskStatus = 'active' | 'paused' | 'finished' | 'deleted' | (string & {});
export type TaskStorage = { bytes: number; namespace: string; task?: string | null };
export type TaskView = {
  absent_workers?: AbsentWorkers;
  breaker?: Breaker | null;
  broadcast?: Broadcast | null;
  callback?: HttpTarget | null;
  catch_up?: CatchUp;
  coalesce?: boolean;
  concurrency?: Concurrency | null;
  deadline?: Millis | null;
  dedup?: Dedup | null;
  delivery?: Delivery;
  description?: string | null;
  durable?: Durable | null;
  end_at?: Timestamp | null;
  jitter?: Millis;
  keep_versions?: number | null;
  labels?: Record<string, string>;
  on_end?: string | null;
  on_failure?: string | null;
  on_finish?: OnFinish;
  on_success?: string | null;
  overlap?: Overlap;
  pause_on_failure?: number | null;
  payload?: Json | null;
  priority?: number;
  rate_limit?: RateLimit | null;
  remaining?: number | null;
  retention?: Retention;
  retry?: Retry;
  run_labels?: Record<string, string>;
  schedules?: Schedule[];
  shards?: number | null;
  start_at?: Timestamp | null;
  start_by?: Millis | null;
  success_ratio?: Ratio | null;
  target: Target;
  timeout?: Millis;
  triggers?: Trigger[];
  created_at: Timestamp;
  decided_until?: Timestamp | null;
  id: TaskId;
  name: string;
  namespace: string;
  next?: NextView | null;
  problem?: string | null;
  remaining_fires?: number | null;
  state: TaskStatus;
  status?: ResultsView | null;
  tally: Tally;
  updated_at: Timestamp;
  version: number;
};
export type TaskWritten = {
  change: Change;
  fired?: boolean | null;
  id: TaskId;
  live_runs?: RunId[];
  name: string;
  namespace: string;
  next?: NextView | null;
  state: TaskStatus;
  version: number;
  warnings?: Warning[];
};
export type TimeWindow = { from: Timestamp; until: Timestamp };
export type Timestamp = string;
export type Token = number;
export type TokenCreated = {
  created_at: Timestamp;
  created_by: string;
  expires_at?: Timestamp | null;
  grants: Grant[];
  name: string;
  used_at?: Timestamp | null;
  secret: string;
};
export type TokenView = {
  created_at: Timestamp;
  created_by: string;
  expires_at?: Timestamp | null;
  grants: Grant[];
  name: string;
  used_at?: Timestamp | null;
};
export type TransferLeader = { to: NodeId };
export type Trigger = {
  debounce?: Debounce | null;
  delay?: Millis | null;
  event: EventFilter;
  unless?: EventWait | null;
};
export type TriggerRequest = {
  at?: Timestamp | null;
  content_key?: string | null;
  delay?: Millis | null;
  key?: string | null;
  labels?: BTreeMap;
  payload?: Json | null;
  priority?: number | null;
  task?: string | null;
};
export type Triggered = {
  deduplicated?: boolean;
  due_at?: Timestamp | null;
  error?: string | null;
  kept?: number | null;
  occurrence_id: OccurrenceId;
  output?: Json | null;
  repeated?: boolean;
  run: RunId;
  state?: RunState | null;
  warnings?: Warning[];
};
export type Undo = {
  per_item?: boolean;
  retry?: Retry | null;
  target?: Target | null;
  task?: string | null;
  timeout?: Millis | null;
  with?: Json | null;
};
export type UnsettledWork = {
  in_doubt?: boolean;
  item?: number | null;
  run: RunId;
  step: string;
  undo?: boolean;
  webhook_id?: string | null;
  work_id?: OccurrenceId | null;
};
export type VersionInfo = {
  at: Timestamp;
  by?: string | null;
  from?: string | null;
  reason?: string | null;
  rollback_of?: number | null;
  version: number;
};
export type VersionView = {
  at: Timestamp;
  by?: string | null;
  from?: string | null;
  reason?: string | null;
  rollback_of?: number | null;
  version: number;
  absent_workers?: AbsentWorkers;
  breaker?: Breaker | null;
  broadcast?: Broadcast | null;
  callback?: HttpTarget | null;
  catch_up?: CatchUp;
  coalesce?: boolean;
  concurrency?: Concurrency | null;
  deadline?: Millis | null;
  dedup?: Dedup | null;
  delivery?: Delivery;
  description?: string | null;
  durable?: Durable | null;
  end_at?: Timestamp | null;
  jitter?: Millis;
  keep_versions?: number | null;
  labels?: Record<string, string>;
  on_end?: string | null;
  on_failure?: string | null;
  on_finish?: OnFinish;
  on_success?: string | null;
  overlap?: Overlap;
  pause_on_failure?: number | null;
  payload?: Json | null;
  priority?: number;
  rate_limit?: RateLimit | null;
  remaining?: number | null;
  retention?: Retention;
  retry?: Retry;
  run_labels?: Record<string, string>;
  schedules?: Schedule[];
  shards?: number | null;
  start_at?: Timestamp | null;
  start_by?: Millis | null;
  success_ratio?: Ratio | null;
  target: Target;
  timeout?: Millis;
  triggers?: Trigger[];
};
export type Warning = { code: string; field?: string | null; message: string };
export type Whoami = { expires_at?: Timestamp | null; grants: Grant[]; name: string };
export type Why =
  | 'finished'
  | 'running'
  | 'retrying'
  | 'earlier_run'
  | 'queue_paused'
  | 'concurrency_reached'
  | 'rate_reached'
  | 'no_workers'
  | 'in_line'
  | 'paused'
  | 'awaiting_signal'
  | 'breaker_open'
  | (string & {});
export type WhyView = { detail: string; state: RunState; until?: Timestamp | null; why: Why };
export type WorkResult = 'succeed' | 'fail' | 'release' | 'decline' | (string & {});
export type WorkerLife = 'alive' | 'weak' | 'lost' | (string & {});
export type WorkerOrder = 'work' | 'pause' | 'drain' | (string & {});
export type WorkerView = {
  busy?: string | null;
  capacity?: number | null;
  heard_at: Timestamp;
  labels?: BTreeMap;
  machine?: MachineView | null;
  name: string;
  order?: WorkerOrder;
  queues?: string[];
  since: Timestamp;
  state: WorkerLife;
  version?: string | null;
  zone?: string | null;
};
export type Workflow = {
  cleanup_timeout?: Millis | null;
  defaults?: StepDefaults;
  fail_fast?: boolean;
  finally?: Record<string, Step>;
  output?: Json | null;
  parallel?: number | null;
  steps: Record<string, Step>;
};
export type Written = { change: Change; name: string; warnings?: Warning[] };
export type AlertSpecSentBack = {
  for?: Millis | null;
  labels?: BTreeMap;
  match?: AlertSelector;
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
export type HookSpecSentBack = {
  hmac?: HookHmac | null;
  id_header?: string | null;
  labels?: BTreeMap;
  scheme?: SignatureScheme;
  secret: string;
  type: string;
  name?: unknown;
  accepted?: unknown;
  duplicates?: unknown;
  refused?: unknown;
  refusals?: unknown;
};
export type BrokerSpecSentBack = {
  kind: BrokerKind;
  labels?: BTreeMap;
  namespaces?: string[];
  password?: string | { secret: string } | null;
  sasl?: SaslMechanism | null;
  secrets_from?: string | null;
  tls?: BrokerTls | null;
  token?: string | { secret: string } | null;
  url: string;
  username?: string | null;
  name?: unknown;
};
export type SourceSpecSentBack = {
  broker: string;
  content_type?: string | null;
  labels?: BTreeMap;
  paused?: boolean;
  start?: SourceStart;
  stream?: string | null;
  topic: string;
  type?: string | null;
  name?: unknown;
  state?: unknown;
  node?: unknown;
  partitions?: unknown;
  accepted?: unknown;
  duplicates?: unknown;
  rejected?: unknown;
  rejects?: unknown;
  error?: unknown;
  failing_since?: unknown;
  kept?: unknown;
  lost?: unknown;
  gap_count?: unknown;
  gaps?: unknown;
  warning?: unknown;
  seeks?: unknown;
};
export type TaskSpecSentBack = {
  absent_workers?: AbsentWorkers;
  breaker?: Breaker | null;
  broadcast?: Broadcast | null;
  callback?: HttpTarget | null;
  catch_up?: CatchUp;
  coalesce?: boolean;
  concurrency?: Concurrency | null;
  deadline?: Millis | null;
  dedup?: Dedup | null;
  delivery?: Delivery;
  description?: string | null;
  durable?: Durable | null;
  end_at?: Timestamp | null;
  jitter?: Millis;
  keep_versions?: number | null;
  labels?: Record<string, string>;
  on_end?: string | null;
  on_failure?: string | null;
  on_finish?: OnFinish;
  on_success?: string | null;
  overlap?: Overlap;
  pause_on_failure?: number | null;
  payload?: Json | null;
  priority?: number;
  rate_limit?: RateLimit | null;
  remaining?: number | null;
  retention?: Retention;
  retry?: Retry;
  run_labels?: Record<string, string>;
  schedules?: Schedule[];
  shards?: number | null;
  start_at?: Timestamp | null;
  start_by?: Millis | null;
  success_ratio?: Ratio | null;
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
export type QueueSettingsSentBack = {
  concurrency?: number | null;
  lost_after?: Millis | null;
  paused?: boolean;
  rate?: Rate | null;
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
export type PutNamespaceSentBack = {
  networks?: NetworkRules | null;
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
export type PutRoleSentBack = {
  more_rights?: Right[];
  rights: Right[];
  tokens_expire_with_maker?: boolean | null;
  name?: unknown;
  built_in?: unknown;
};
export type PurgeRequest = { dry_run?: boolean; max?: number; task?: string | null; runs?: RunId[] | null };
