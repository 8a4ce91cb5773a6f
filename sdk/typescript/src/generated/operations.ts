// Generated from the OpenAPI document by `make generate`. Do not edit.
import type { CallOptions, Send } from '../http/call.js';
import type * as T from './types.js';

/** A call for every operation of the HTTP API. */
export class Operations {
  readonly #send: Send;

  constructor(send: Send) {
    this.#send = send;
  }

  /** `GET /v1/audit` */
  listAudit(
    options?: CallOptions & {
      by?: string;
      namespace?: string;
      to?: string;
      after?: string;
      before?: string;
      refused?: boolean;
      limit?: number;
      page_token?: string;
      consistency?: 'linearizable' | 'stale';
    },
  ): Promise<T.AuditPage> {
    const operation = {
      id: 'list_audit',
      method: 'GET',
      path: '/v1/audit',
      query: ['by', 'namespace', 'to', 'after', 'before', 'refused', 'limit', 'page_token', 'consistency'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/brokers` */
  listBrokers(options?: CallOptions): Promise<T.PageBrokerView> {
    const operation = { id: 'list_brokers', method: 'GET', path: '/v1/brokers' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/brokers/{name}` */
  getBroker(name: string, options?: CallOptions): Promise<T.BrokerView> {
    const operation = { id: 'get_broker', method: 'GET', path: '/v1/brokers/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/brokers/{name}` */
  putBroker(name: string, body: T.BrokerSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation = { id: 'put_broker', method: 'PUT', path: '/v1/brokers/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/brokers/{name}` */
  deleteBroker(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_broker', method: 'DELETE', path: '/v1/brokers/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/cluster` */
  getCluster(options?: CallOptions): Promise<T.ClusterView> {
    const operation = { id: 'get_cluster', method: 'GET', path: '/v1/cluster' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/digest` */
  getDigest(options?: CallOptions): Promise<T.DigestView> {
    const operation = { id: 'get_digest', method: 'GET', path: '/v1/cluster/digest' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/cluster/dumps` */
  openDump(options?: CallOptions): Promise<T.Dump> {
    const operation = { id: 'open_dump', method: 'POST', path: '/v1/cluster/dumps' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/dumps/{id}` */
  readDump(id: string, options?: CallOptions & { page_token?: string }): Promise<Uint8Array> {
    const operation = {
      id: 'read_dump',
      method: 'GET',
      path: '/v1/cluster/dumps/{id}',
      query: ['page_token'],
      returns: 'application/octet-stream',
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `DELETE /v1/cluster/dumps/{id}` */
  closeDump(id: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'close_dump', method: 'DELETE', path: '/v1/cluster/dumps/{id}' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/cluster/leader` */
  transferLeader(body: T.TransferLeader, options?: CallOptions): Promise<T.ClusterView> {
    const operation = { id: 'transfer_leader', method: 'POST', path: '/v1/cluster/leader' };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/cluster/load` */
  getLoad(options?: CallOptions): Promise<T.PageNodeLoad> {
    const operation = { id: 'get_load', method: 'GET', path: '/v1/cluster/load' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/cluster/nodes` */
  addNode(body: T.AddNode, options?: CallOptions): Promise<T.ClusterView> {
    const operation = { id: 'add_node', method: 'POST', path: '/v1/cluster/nodes' };
    return this.#send(operation, {}, body, options);
  }

  /** `DELETE /v1/cluster/nodes/{id}` */
  removeNode(id: number, options?: CallOptions): Promise<T.ClusterView> {
    const operation = { id: 'remove_node', method: 'DELETE', path: '/v1/cluster/nodes/{id}' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/cluster/resume` */
  resumeCluster(options?: CallOptions): Promise<T.ClusterView> {
    const operation = { id: 'resume_cluster', method: 'POST', path: '/v1/cluster/resume' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/shards` */
  getShards(options?: CallOptions): Promise<T.ShardMap> {
    const operation = { id: 'get_shards', method: 'GET', path: '/v1/cluster/shards' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces` */
  listNamespaces(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.Namespaces> {
    const operation = { id: 'list_namespaces', method: 'GET', path: '/v1/namespaces', query: ['consistency'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}` */
  getNamespace(
    ns: string,
    options?: CallOptions & { consistency?: 'linearizable' | 'stale' },
  ): Promise<T.NamespaceView> {
    const operation = { id: 'get_namespace', method: 'GET', path: '/v1/namespaces/{ns}', query: ['consistency'] };
    return this.#send(operation, { ns }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}` */
  createNamespace(ns: string, body?: T.PutNamespaceSentBack, options?: CallOptions): Promise<T.NamespaceView> {
    const operation = { id: 'create_namespace', method: 'PUT', path: '/v1/namespaces/{ns}' };
    return this.#send(operation, { ns }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}` */
  deleteNamespace(ns: string, options?: CallOptions & { force?: boolean }): Promise<void> {
    const operation = { id: 'delete_namespace', method: 'DELETE', path: '/v1/namespaces/{ns}', query: ['force'] };
    return this.#send(operation, { ns }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/alerts` */
  listAlerts(options?: CallOptions): Promise<T.PageAlertRuleView> {
    const operation = { id: 'list_alerts', method: 'GET', path: '/v1/namespaces/{ns}/alerts' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/alerts/{name}` */
  getAlert(name: string, options?: CallOptions): Promise<T.AlertRuleView> {
    const operation = { id: 'get_alert', method: 'GET', path: '/v1/namespaces/{ns}/alerts/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/alerts/{name}` */
  putAlert(name: string, body: T.AlertSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation = { id: 'put_alert', method: 'PUT', path: '/v1/namespaces/{ns}/alerts/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/alerts/{name}` */
  deleteAlert(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_alert', method: 'DELETE', path: '/v1/namespaces/{ns}/alerts/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/alerts/{name}/silence` */
  silenceAlert(name: string, body: T.Silence, options?: CallOptions): Promise<T.AlertRuleView> {
    const operation = { id: 'silence_alert', method: 'POST', path: '/v1/namespaces/{ns}/alerts/{name}/silence' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/alerts/{name}/silence` */
  unsilenceAlert(name: string, options?: CallOptions): Promise<T.AlertRuleView> {
    const operation = { id: 'unsilence_alert', method: 'DELETE', path: '/v1/namespaces/{ns}/alerts/{name}/silence' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/beats` */
  beat(body: T.BeatRequest, options?: CallOptions): Promise<T.Beaten> {
    const operation = { id: 'beat', method: 'POST', path: '/v1/namespaces/{ns}/beats' };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/calendars` */
  listCalendars(options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageCalendarView> {
    const operation = {
      id: 'list_calendars',
      method: 'GET',
      path: '/v1/namespaces/{ns}/calendars',
      query: ['limit', 'page_token'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/calendars/{name}` */
  getCalendar(name: string, options?: CallOptions): Promise<T.CalendarView> {
    const operation = { id: 'get_calendar', method: 'GET', path: '/v1/namespaces/{ns}/calendars/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/calendars/{name}` */
  putCalendar(name: string, body: T.CalendarSpecSentBack, options?: CallOptions): Promise<T.CalendarWritten> {
    const operation = { id: 'put_calendar', method: 'PUT', path: '/v1/namespaces/{ns}/calendars/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/calendars/{name}` */
  deleteCalendar(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_calendar', method: 'DELETE', path: '/v1/namespaces/{ns}/calendars/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/claims` */
  claim(body: T.ClaimRequest, options?: CallOptions): Promise<T.Claimed> {
    const operation = { id: 'claim', method: 'POST', path: '/v1/namespaces/{ns}/claims' };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/cloudevents` */
  listEvents(
    options?: CallOptions & {
      type?: string;
      source?: string;
      from?: number;
      wait?: string;
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.CloudEventPage> {
    const operation = {
      id: 'list_events',
      method: 'GET',
      path: '/v1/namespaces/{ns}/cloudevents',
      query: ['type', 'source', 'from', 'wait', 'limit', 'page_token'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/cloudevents` */
  sendEvents(body: T.CloudEvent[], options?: CallOptions): Promise<T.EventResults> {
    const operation = {
      id: 'send_events',
      method: 'POST',
      path: '/v1/namespaces/{ns}/cloudevents',
      sends: 'application/cloudevents-batch+json',
    };
    return this.#send(operation, {}, body, options);
  }

  /** `POST /v1/namespaces/{ns}/completions` */
  complete(body: T.CompleteRequest, options?: CallOptions): Promise<T.Completed> {
    const operation = { id: 'complete', method: 'POST', path: '/v1/namespaces/{ns}/completions' };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/events` */
  runEvents(
    options?: CallOptions & {
      after?: string;
      task?: string;
      state?: 'pending' | 'running' | 'retrying' | 'succeeded' | 'failed' | 'cancelled' | 'timed_out' | 'missed';
      wait?: string;
    },
  ): Promise<T.RunEventPage> {
    const operation = {
      id: 'run_events',
      method: 'GET',
      path: '/v1/namespaces/{ns}/events',
      query: ['after', 'task', 'state', 'wait'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/forecast` */
  forecast(
    options?: CallOptions & { within?: string; label?: string | string[]; limit?: number },
  ): Promise<T.Forecast> {
    const operation = {
      id: 'forecast',
      method: 'GET',
      path: '/v1/namespaces/{ns}/forecast',
      query: ['within', 'label', 'limit'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/hooks` */
  listHooks(options?: CallOptions): Promise<T.PageHookView> {
    const operation = { id: 'list_hooks', method: 'GET', path: '/v1/namespaces/{ns}/hooks' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/hooks/{name}` */
  getHook(name: string, options?: CallOptions): Promise<T.HookView> {
    const operation = { id: 'get_hook', method: 'GET', path: '/v1/namespaces/{ns}/hooks/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/hooks/{name}` */
  putHook(name: string, body: T.HookSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation = { id: 'put_hook', method: 'PUT', path: '/v1/namespaces/{ns}/hooks/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/hooks/{name}` */
  receiveHook(name: string, body: Record<string, unknown>, options?: CallOptions): Promise<T.EventResults> {
    const operation = { id: 'receive_hook', method: 'POST', path: '/v1/namespaces/{ns}/hooks/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/hooks/{name}` */
  deleteHook(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_hook', method: 'DELETE', path: '/v1/namespaces/{ns}/hooks/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/outages` */
  listOutages(options?: CallOptions): Promise<T.PageOutage> {
    const operation = { id: 'list_outages', method: 'GET', path: '/v1/namespaces/{ns}/outages' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/plugins` */
  listPlugins(options?: CallOptions): Promise<T.PagePluginView> {
    const operation = { id: 'list_plugins', method: 'GET', path: '/v1/namespaces/{ns}/plugins' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/plugins/{name}` */
  getPlugin(name: string, options?: CallOptions): Promise<T.PluginView> {
    const operation = { id: 'get_plugin', method: 'GET', path: '/v1/namespaces/{ns}/plugins/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/plugins/{name}` */
  putPlugin(name: string, body: T.PluginSpec, options?: CallOptions): Promise<T.Written> {
    const operation = { id: 'put_plugin', method: 'PUT', path: '/v1/namespaces/{ns}/plugins/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/plugins/{name}` */
  deletePlugin(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_plugin', method: 'DELETE', path: '/v1/namespaces/{ns}/plugins/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/preview` */
  preview(body: T.TaskSpecSentBack, options?: CallOptions & { count?: number; after?: string }): Promise<T.Preview> {
    const operation = { id: 'preview', method: 'POST', path: '/v1/namespaces/{ns}/preview', query: ['count', 'after'] };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/queues` */
  listQueues(options?: CallOptions & { include?: 'age' }): Promise<T.PageQueueView> {
    const operation = { id: 'list_queues', method: 'GET', path: '/v1/namespaces/{ns}/queues', query: ['include'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/queues/{name}` */
  getQueue(name: string, options?: CallOptions): Promise<T.QueueView> {
    const operation = { id: 'get_queue', method: 'GET', path: '/v1/namespaces/{ns}/queues/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/queues/{name}` */
  putQueue(
    name: string,
    body: T.QueueSettingsSentBack,
    options?: CallOptions & { set?: string },
  ): Promise<T.QueueView> {
    const operation = { id: 'put_queue', method: 'PUT', path: '/v1/namespaces/{ns}/queues/{name}', query: ['set'] };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/queues/{name}` */
  deleteQueue(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_queue', method: 'DELETE', path: '/v1/namespaces/{ns}/queues/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/queues/{name}/dead` */
  listDead(
    name: string,
    options?: CallOptions & { task?: string; limit?: number; page_token?: string },
  ): Promise<T.PageRunView> {
    const operation = {
      id: 'list_dead',
      method: 'GET',
      path: '/v1/namespaces/{ns}/queues/{name}/dead',
      query: ['task', 'limit', 'page_token'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/queues/{name}/dead/purge` */
  purgeDead(name: string, body?: T.PurgeRequest, options?: CallOptions): Promise<T.DeadAnswer> {
    const operation = { id: 'purge_dead', method: 'POST', path: '/v1/namespaces/{ns}/queues/{name}/dead/purge' };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/queues/{name}/dead/replay` */
  replayDead(
    name: string,
    body?: T.DeadRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.DeadAnswer> {
    const operation = {
      id: 'replay_dead',
      method: 'POST',
      path: '/v1/namespaces/{ns}/queues/{name}/dead/replay',
      headers: { idempotencyKey: 'Idempotency-Key' },
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/queues/{name}/runs` */
  listQueued(name: string, options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageRunView> {
    const operation = {
      id: 'list_queued',
      method: 'GET',
      path: '/v1/namespaces/{ns}/queues/{name}/runs',
      query: ['limit', 'page_token'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/run-counts` */
  countRuns(options?: CallOptions & { since?: string }): Promise<T.PageRunCounts> {
    const operation = { id: 'count_runs', method: 'GET', path: '/v1/namespaces/{ns}/run-counts', query: ['since'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs` */
  findRuns(
    options?: CallOptions & {
      state?: string;
      since?: string;
      until?: string;
      label?: string | string[];
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.PageRunView> {
    const operation = {
      id: 'find_runs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs',
      query: ['state', 'since', 'until', 'label', 'limit', 'page_token'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}` */
  getRun(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation = { id: 'get_run', method: 'GET', path: '/v1/namespaces/{ns}/runs/{id}' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/cancel` */
  cancelRun(id: string, options?: CallOptions & { grace?: string; force?: boolean }): Promise<T.RunView> {
    const operation = {
      id: 'cancel_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/cancel',
      query: ['grace', 'force'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/logs` */
  runLogs(id: string, options?: CallOptions & { attempt?: number; from?: number; wait?: string }): Promise<T.RunLog> {
    const operation = {
      id: 'run_logs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/logs',
      query: ['attempt', 'from', 'wait'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/parts` */
  runParts(id: string, options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageRunView> {
    const operation = {
      id: 'run_parts',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/parts',
      query: ['limit', 'page_token'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/pause` */
  pauseRun(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation = { id: 'pause_run', method: 'POST', path: '/v1/namespaces/{ns}/runs/{id}/pause' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/priority` */
  prioritizeRun(id: string, body: T.PriorityRequest, options?: CallOptions): Promise<T.RunView> {
    const operation = { id: 'prioritize_run', method: 'POST', path: '/v1/namespaces/{ns}/runs/{id}/priority' };
    return this.#send(operation, { id }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/resume` */
  resumeRun(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation = { id: 'resume_run', method: 'POST', path: '/v1/namespaces/{ns}/runs/{id}/resume' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/retry` */
  retryRun(
    id: string,
    body?: T.RetryRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.Triggered> {
    const operation = {
      id: 'retry_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/retry',
      headers: { idempotencyKey: 'Idempotency-Key' },
    };
    return this.#send(operation, { id }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/retry-now` */
  retryRunNow(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation = { id: 'retry_run_now', method: 'POST', path: '/v1/namespaces/{ns}/runs/{id}/retry-now' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/steps` */
  listSteps(
    id: string,
    options?: CallOptions & { step?: string; limit?: number; page_token?: string },
  ): Promise<T.PageStepView> {
    const operation = {
      id: 'list_steps',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/steps',
      query: ['step', 'limit', 'page_token'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/steps/{step}/signal` */
  signalStep(id: string, step: string, body?: T.SignalRequest, options?: CallOptions): Promise<T.StepView> {
    const operation = { id: 'signal_step', method: 'POST', path: '/v1/namespaces/{ns}/runs/{id}/steps/{step}/signal' };
    return this.#send(operation, { id, step }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/why` */
  why(id: string, options?: CallOptions): Promise<T.WhyView> {
    const operation = { id: 'why', method: 'GET', path: '/v1/namespaces/{ns}/runs/{id}/why' };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/secrets` */
  listSecrets(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.PageSecretView> {
    const operation = {
      id: 'list_secrets',
      method: 'GET',
      path: '/v1/namespaces/{ns}/secrets',
      query: ['consistency'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/secrets/{name}` */
  putSecret(name: string, body: T.PutSecret, options?: CallOptions): Promise<T.SecretView> {
    const operation = { id: 'put_secret', method: 'PUT', path: '/v1/namespaces/{ns}/secrets/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/secrets/{name}` */
  deleteSecret(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_secret', method: 'DELETE', path: '/v1/namespaces/{ns}/secrets/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/sources` */
  listSources(options?: CallOptions): Promise<T.PageSourceView> {
    const operation = { id: 'list_sources', method: 'GET', path: '/v1/namespaces/{ns}/sources' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/sources/{name}` */
  getSource(name: string, options?: CallOptions): Promise<T.SourceView> {
    const operation = { id: 'get_source', method: 'GET', path: '/v1/namespaces/{ns}/sources/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/sources/{name}` */
  putSource(name: string, body: T.SourceSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation = { id: 'put_source', method: 'PUT', path: '/v1/namespaces/{ns}/sources/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/sources/{name}` */
  deleteSource(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_source', method: 'DELETE', path: '/v1/namespaces/{ns}/sources/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks` */
  listTasks(
    options?: CallOptions & {
      prefix?: string;
      state?: 'active' | 'paused' | 'finished';
      due_after?: string;
      due_before?: string;
      search?: string;
      failing?: boolean;
      label?: string | string[];
      limit?: number;
      page_token?: string;
      include?: 'status' | 'summary';
      consistency?: 'linearizable' | 'stale';
    },
  ): Promise<T.PageTaskView> {
    const operation = {
      id: 'list_tasks',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks',
      query: [
        'prefix',
        'state',
        'due_after',
        'due_before',
        'search',
        'failing',
        'label',
        'limit',
        'page_token',
        'include',
        'consistency',
      ],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks` */
  createTask(body: T.TaskSpecSentBack, options?: CallOptions & { idempotencyKey?: string }): Promise<T.TaskWritten> {
    const operation = {
      id: 'create_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks',
      headers: { idempotencyKey: 'Idempotency-Key' },
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}` */
  getTask(
    name: string,
    options?: CallOptions & { include?: 'status' | 'summary'; consistency?: 'linearizable' | 'stale' },
  ): Promise<T.TaskView> {
    const operation = {
      id: 'get_task',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}',
      query: ['include', 'consistency'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/tasks/{name}` */
  putTask(
    name: string,
    body: T.TaskSpecSentBack,
    options?: CallOptions & { ifMatch?: string; ifNoneMatch?: '*' },
  ): Promise<T.TaskWritten> {
    const operation = {
      id: 'put_task',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/tasks/{name}',
      headers: { ifMatch: 'If-Match', ifNoneMatch: 'If-None-Match' },
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/tasks/{name}` */
  deleteTask(
    name: string,
    options?: CallOptions & { runs?: 'keep' | 'cancel'; ifMatch?: string },
  ): Promise<T.TaskWritten> {
    const operation = {
      id: 'delete_task',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/tasks/{name}',
      query: ['runs'],
      headers: { ifMatch: 'If-Match' },
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/backfills` */
  listBackfills(name: string, options?: CallOptions): Promise<T.PageBackfillView> {
    const operation = { id: 'list_backfills', method: 'GET', path: '/v1/namespaces/{ns}/tasks/{name}/backfills' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/backfills` */
  startBackfill(
    name: string,
    body: T.BackfillRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.BackfillView> {
    const operation = {
      id: 'start_backfill',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills',
      headers: { idempotencyKey: 'Idempotency-Key' },
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/backfills/preview` */
  previewBackfill(name: string, body: T.BackfillRequest, options?: CallOptions): Promise<T.BackfillPreview> {
    const operation = {
      id: 'preview_backfill',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills/preview',
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel` */
  cancelBackfill(name: string, backfill: number, options?: CallOptions): Promise<T.BackfillView> {
    const operation = {
      id: 'cancel_backfill',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel',
    };
    return this.#send(operation, { name, backfill }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/ledger` */
  getLedger(
    name: string,
    options?: CallOptions & {
      after?: string;
      before?: string;
      newest_first?: boolean;
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.LedgerView> {
    const operation = {
      id: 'get_ledger',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/ledger',
      query: ['after', 'before', 'newest_first', 'limit', 'page_token'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/pause` */
  pauseTask(name: string, options?: CallOptions & { ifMatch?: string }): Promise<T.TaskWritten> {
    const operation = {
      id: 'pause_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/pause',
      headers: { ifMatch: 'If-Match' },
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/pauses` */
  listPauses(name: string, options?: CallOptions): Promise<T.PagePauseView> {
    const operation = { id: 'list_pauses', method: 'GET', path: '/v1/namespaces/{ns}/tasks/{name}/pauses' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/preview` */
  previewTask(name: string, options?: CallOptions & { count?: number; after?: string }): Promise<T.Preview> {
    const operation = {
      id: 'preview_task',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/preview',
      query: ['count', 'after'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/resume` */
  resumeTask(name: string, options?: CallOptions & { skip?: boolean; ifMatch?: string }): Promise<T.TaskWritten> {
    const operation = {
      id: 'resume_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/resume',
      query: ['skip'],
      headers: { ifMatch: 'If-Match' },
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/rollback` */
  rollbackTask(
    name: string,
    body: T.RollbackRequest,
    options?: CallOptions & { ifMatch?: string },
  ): Promise<T.TaskWritten> {
    const operation = {
      id: 'rollback_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/rollback',
      headers: { ifMatch: 'If-Match' },
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/runs` */
  listRuns(
    name: string,
    options?: CallOptions & {
      state?: 'pending' | 'running' | 'retrying' | 'succeeded' | 'failed' | 'cancelled' | 'timed_out' | 'missed';
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.PageRunView> {
    const operation = {
      id: 'list_runs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/runs',
      query: ['state', 'limit', 'page_token'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/trigger` */
  triggerTask(
    name: string,
    body?: T.TriggerRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.Triggered> {
    const operation = {
      id: 'trigger_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/trigger',
      headers: { idempotencyKey: 'Idempotency-Key' },
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/versions` */
  listVersions(name: string, options?: CallOptions): Promise<T.PageVersionInfo> {
    const operation = { id: 'list_versions', method: 'GET', path: '/v1/namespaces/{ns}/tasks/{name}/versions' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/versions/{version}` */
  getVersion(name: string, version: number, options?: CallOptions): Promise<T.VersionView> {
    const operation = { id: 'get_version', method: 'GET', path: '/v1/namespaces/{ns}/tasks/{name}/versions/{version}' };
    return this.#send(operation, { name, version }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks:batch` */
  createBatch(
    body: readonly T.TaskSpecSentBack[],
    options?: CallOptions & { mode?: 'create' | 'upsert' | 'dry_run'; idempotencyKey?: string },
  ): Promise<T.BatchLine[]> {
    const operation = {
      id: 'create_batch',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks:batch',
      query: ['mode'],
      headers: { idempotencyKey: 'Idempotency-Key' },
      sends: 'application/x-ndjson',
      returns: 'application/x-ndjson',
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/workers` */
  listWorkers(options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageWorkerView> {
    const operation = {
      id: 'list_workers',
      method: 'GET',
      path: '/v1/namespaces/{ns}/workers',
      query: ['limit', 'page_token'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/workers/{name}/drain` */
  drainWorker(name: string, options?: CallOptions): Promise<T.WorkerView> {
    const operation = { id: 'drain_worker', method: 'POST', path: '/v1/namespaces/{ns}/workers/{name}/drain' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/workers/{name}/pause` */
  pauseWorker(name: string, options?: CallOptions): Promise<T.WorkerView> {
    const operation = { id: 'pause_worker', method: 'POST', path: '/v1/namespaces/{ns}/workers/{name}/pause' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/workers/{name}/resume` */
  resumeWorker(name: string, options?: CallOptions): Promise<T.WorkerView> {
    const operation = { id: 'resume_worker', method: 'POST', path: '/v1/namespaces/{ns}/workers/{name}/resume' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/roles` */
  listRoles(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.PageRoleView> {
    const operation = { id: 'list_roles', method: 'GET', path: '/v1/roles', query: ['consistency'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `PUT /v1/roles/{name}` */
  putRole(name: string, body: T.PutRoleSentBack, options?: CallOptions): Promise<T.RoleView> {
    const operation = { id: 'put_role', method: 'PUT', path: '/v1/roles/{name}' };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/roles/{name}` */
  deleteRole(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'delete_role', method: 'DELETE', path: '/v1/roles/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/session` */
  getSession(options?: CallOptions & { namespace?: string }): Promise<T.Session> {
    const operation = { id: 'get_session', method: 'GET', path: '/v1/session', query: ['namespace'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/session` */
  signIn(options?: CallOptions): Promise<void> {
    const operation = { id: 'sign_in', method: 'POST', path: '/v1/session' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `DELETE /v1/session` */
  signOut(options?: CallOptions): Promise<void> {
    const operation = { id: 'sign_out', method: 'DELETE', path: '/v1/session' };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/tokens` */
  listTokens(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.PageTokenView> {
    const operation = { id: 'list_tokens', method: 'GET', path: '/v1/tokens', query: ['consistency'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/tokens` */
  createToken(body: T.CreateToken, options?: CallOptions): Promise<T.TokenCreated> {
    const operation = { id: 'create_token', method: 'POST', path: '/v1/tokens' };
    return this.#send(operation, {}, body, options);
  }

  /** `DELETE /v1/tokens` */
  revokeTokensMadeBy(options: CallOptions & { made_by: string }): Promise<T.PageTokenView> {
    const operation = { id: 'revoke_tokens_made_by', method: 'DELETE', path: '/v1/tokens', query: ['made_by'] };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/tokens/{name}` */
  getToken(name: string, options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.TokenView> {
    const operation = { id: 'get_token', method: 'GET', path: '/v1/tokens/{name}', query: ['consistency'] };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `DELETE /v1/tokens/{name}` */
  revokeToken(name: string, options?: CallOptions): Promise<void> {
    const operation = { id: 'revoke_token', method: 'DELETE', path: '/v1/tokens/{name}' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/tokens/{name}/replace` */
  replaceFileToken(name: string, options?: CallOptions): Promise<T.TokenCreated> {
    const operation = { id: 'replace_file_token', method: 'POST', path: '/v1/tokens/{name}/replace' };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/whoami` */
  whoami(options?: CallOptions): Promise<T.Whoami> {
    const operation = { id: 'whoami', method: 'GET', path: '/v1/whoami' };
    return this.#send(operation, {}, undefined, options);
  }
}
