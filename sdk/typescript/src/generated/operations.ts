// Generated from the OpenAPI document by `make generate`. Do not edit.
import type { CallOptions, Operation, Send } from '../http/call.js';
import type { Duration, Instant } from '../time.js';
import type * as I from './inputs.js';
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
      after?: Instant;
      before?: Instant;
      refused?: boolean;
      limit?: number;
      page_token?: string;
      consistency?: 'linearizable' | 'stale';
    },
  ): Promise<T.AuditPage> {
    const operation: Operation = {
      id: 'list_audit',
      method: 'GET',
      path: '/v1/audit',
      resend: 'read',
      query: ['by', 'namespace', 'to', 'after', 'before', 'refused', 'limit', 'page_token', 'consistency'],
      times: { after: 'instant', before: 'instant' },
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/brokers` */
  listBrokers(options?: CallOptions): Promise<T.PageBrokerView> {
    const operation: Operation = {
      id: 'list_brokers',
      method: 'GET',
      path: '/v1/brokers',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/brokers/{name}` */
  getBroker(name: string, options?: CallOptions): Promise<T.BrokerView> {
    const operation: Operation = {
      id: 'get_broker',
      method: 'GET',
      path: '/v1/brokers/{name}',
      resend: 'read',
      fields: ['kind', 'url', 'name'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/brokers/{name}` */
  putBroker(name: string, body: T.BrokerSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation: Operation = {
      id: 'put_broker',
      method: 'PUT',
      path: '/v1/brokers/{name}',
      resend: 'always',
      statuses: [200, 201],
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/brokers/{name}` */
  deleteBroker(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_broker',
      method: 'DELETE',
      path: '/v1/brokers/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/cluster` */
  getCluster(options?: CallOptions): Promise<T.ClusterView> {
    const operation: Operation = {
      id: 'get_cluster',
      method: 'GET',
      path: '/v1/cluster',
      resend: 'read',
      fields: ['cluster_id', 'node', 'term', 'applied', 'tzdb', 'version', 'level', 'nodes', 'tasks', 'live_runs'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/digest` */
  getDigest(options?: CallOptions): Promise<T.DigestView> {
    const operation: Operation = {
      id: 'get_digest',
      method: 'GET',
      path: '/v1/cluster/digest',
      resend: 'read',
      fields: ['index', 'digest'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/cluster/dumps` */
  openDump(options?: CallOptions): Promise<T.Dump> {
    const operation: Operation = {
      id: 'open_dump',
      method: 'POST',
      path: '/v1/cluster/dumps',
      resend: 'read',
      statuses: [201],
      fields: ['id', 'cluster_id', 'index', 'created_at', 'level', 'tasks', 'estimated_rows'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/dumps/{id}` */
  readDump(id: string, options?: CallOptions & { page_token?: string }): Promise<Uint8Array> {
    const operation: Operation = {
      id: 'read_dump',
      method: 'GET',
      path: '/v1/cluster/dumps/{id}',
      resend: 'read',
      query: ['page_token'],
      returns: 'application/octet-stream',
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `DELETE /v1/cluster/dumps/{id}` */
  closeDump(id: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'close_dump',
      method: 'DELETE',
      path: '/v1/cluster/dumps/{id}',
      resend: 'always',
      statuses: [204],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/cluster/leader` */
  transferLeader(body: T.TransferLeader, options?: CallOptions): Promise<T.ClusterView> {
    const operation: Operation = {
      id: 'transfer_leader',
      method: 'POST',
      path: '/v1/cluster/leader',
      resend: 'always',
      fields: ['cluster_id', 'node', 'term', 'applied', 'tzdb', 'version', 'level', 'nodes', 'tasks', 'live_runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/cluster/load` */
  getLoad(options?: CallOptions): Promise<T.PageNodeLoad> {
    const operation: Operation = {
      id: 'get_load',
      method: 'GET',
      path: '/v1/cluster/load',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/cluster/nodes` */
  addNode(body: T.AddNode, options?: CallOptions): Promise<T.ClusterView> {
    const operation: Operation = {
      id: 'add_node',
      method: 'POST',
      path: '/v1/cluster/nodes',
      resend: 'never',
      fields: ['cluster_id', 'node', 'term', 'applied', 'tzdb', 'version', 'level', 'nodes', 'tasks', 'live_runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `DELETE /v1/cluster/nodes/{id}` */
  removeNode(id: number, options?: CallOptions): Promise<T.ClusterView> {
    const operation: Operation = {
      id: 'remove_node',
      method: 'DELETE',
      path: '/v1/cluster/nodes/{id}',
      resend: 'always',
      fields: ['cluster_id', 'node', 'term', 'applied', 'tzdb', 'version', 'level', 'nodes', 'tasks', 'live_runs'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/cluster/resume` */
  resumeCluster(options?: CallOptions): Promise<T.ClusterView> {
    const operation: Operation = {
      id: 'resume_cluster',
      method: 'POST',
      path: '/v1/cluster/resume',
      resend: 'always',
      fields: ['cluster_id', 'node', 'term', 'applied', 'tzdb', 'version', 'level', 'nodes', 'tasks', 'live_runs'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/resume/preview` */
  previewResume(options?: CallOptions): Promise<T.ResumePreview> {
    const operation: Operation = {
      id: 'preview_resume',
      method: 'GET',
      path: '/v1/cluster/resume/preview',
      resend: 'read',
      fields: ['held', 'items', 'unlisted', 'waiting_events'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/shards` */
  getShards(options?: CallOptions): Promise<T.ShardMap> {
    const operation: Operation = {
      id: 'get_shards',
      method: 'GET',
      path: '/v1/cluster/shards',
      resend: 'read',
      fields: ['owners'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/cluster/storage` */
  listStorage(options?: CallOptions & { page_token?: string }): Promise<T.PageTaskStorage> {
    const operation: Operation = {
      id: 'list_storage',
      method: 'GET',
      path: '/v1/cluster/storage',
      resend: 'read',
      query: ['page_token'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces` */
  listNamespaces(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.Namespaces> {
    const operation: Operation = {
      id: 'list_namespaces',
      method: 'GET',
      path: '/v1/namespaces',
      resend: 'read',
      query: ['consistency'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}` */
  getNamespace(
    ns: string,
    options?: CallOptions & { consistency?: 'linearizable' | 'stale' },
  ): Promise<T.NamespaceView> {
    const operation: Operation = {
      id: 'get_namespace',
      method: 'GET',
      path: '/v1/namespaces/{ns}',
      resend: 'read',
      query: ['consistency'],
      fields: ['name', 'state', 'tasks', 'live_runs', 'idempotency_keys'],
    };
    return this.#send(operation, { ns }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}` */
  createNamespace(ns: string, body?: I.PutNamespaceSentBack, options?: CallOptions): Promise<T.NamespaceView> {
    const operation: Operation = {
      id: 'create_namespace',
      method: 'PUT',
      path: '/v1/namespaces/{ns}',
      resend: 'always',
      times: { body: 'PutNamespaceSentBack' },
      statuses: [200, 201],
      fields: ['name', 'state', 'tasks', 'live_runs', 'idempotency_keys'],
    };
    return this.#send(operation, { ns }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}` */
  deleteNamespace(ns: string, options?: CallOptions & { force?: boolean }): Promise<void> {
    const operation: Operation = {
      id: 'delete_namespace',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}',
      resend: 'never',
      query: ['force'],
      statuses: [204],
    };
    return this.#send(operation, { ns }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/alerts` */
  listAlerts(options?: CallOptions): Promise<T.PageAlertRuleView> {
    const operation: Operation = {
      id: 'list_alerts',
      method: 'GET',
      path: '/v1/namespaces/{ns}/alerts',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/alerts/{name}` */
  getAlert(name: string, options?: CallOptions): Promise<T.AlertRuleView> {
    const operation: Operation = {
      id: 'get_alert',
      method: 'GET',
      path: '/v1/namespaces/{ns}/alerts/{name}',
      resend: 'read',
      fields: ['when', 'name', 'firing', 'alerts'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/alerts/{name}` */
  putAlert(name: string, body: I.AlertSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation: Operation = {
      id: 'put_alert',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/alerts/{name}',
      resend: 'always',
      times: { body: 'AlertSpecSentBack' },
      statuses: [200, 201],
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/alerts/{name}` */
  deleteAlert(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_alert',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/alerts/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/alerts/{name}/silence` */
  silenceAlert(name: string, body: I.Silence, options?: CallOptions): Promise<T.AlertRuleView> {
    const operation: Operation = {
      id: 'silence_alert',
      method: 'POST',
      path: '/v1/namespaces/{ns}/alerts/{name}/silence',
      resend: 'never',
      times: { body: 'Silence' },
      fields: ['when', 'name', 'firing', 'alerts'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/alerts/{name}/silence` */
  unsilenceAlert(name: string, options?: CallOptions): Promise<T.AlertRuleView> {
    const operation: Operation = {
      id: 'unsilence_alert',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/alerts/{name}/silence',
      resend: 'never',
      fields: ['when', 'name', 'firing', 'alerts'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/alerts/{name}/test` */
  testAlert(name: string, options?: CallOptions): Promise<T.AlertTest> {
    const operation: Operation = {
      id: 'test_alert',
      method: 'POST',
      path: '/v1/namespaces/{ns}/alerts/{name}/test',
      resend: 'never',
      fields: ['delivered'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/approvals` */
  listApprovals(
    options?: CallOptions & { task?: string; limit?: number; page_token?: string },
  ): Promise<T.PageApprovalView> {
    const operation: Operation = {
      id: 'list_approvals',
      method: 'GET',
      path: '/v1/namespaces/{ns}/approvals',
      resend: 'read',
      query: ['task', 'limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/calendars` */
  listCalendars(
    options?: CallOptions & { limit?: number; page_token?: string; include?: 'titles' },
  ): Promise<T.PageCalendarView> {
    const operation: Operation = {
      id: 'list_calendars',
      method: 'GET',
      path: '/v1/namespaces/{ns}/calendars',
      resend: 'read',
      query: ['limit', 'page_token', 'include'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/calendars/{name}` */
  getCalendar(name: string, options?: CallOptions & { include?: 'titles' }): Promise<T.CalendarView> {
    const operation: Operation = {
      id: 'get_calendar',
      method: 'GET',
      path: '/v1/namespaces/{ns}/calendars/{name}',
      resend: 'read',
      query: ['include'],
      fields: ['name', 'version', 'updated_at'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/calendars/{name}` */
  putCalendar(
    name: string,
    body: I.CalendarSpecSentBack,
    options?: CallOptions & { dry_run?: boolean },
  ): Promise<T.CalendarWritten> {
    const operation: Operation = {
      id: 'put_calendar',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/calendars/{name}',
      resend: 'always',
      query: ['dry_run'],
      times: { body: 'CalendarSpecSentBack' },
      statuses: [200, 201],
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/calendars/{name}` */
  deleteCalendar(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_calendar',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/calendars/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/claims` */
  claim(body: I.ClaimRequest, options?: CallOptions): Promise<T.Claimed> {
    const operation: Operation = {
      id: 'claim',
      method: 'POST',
      path: '/v1/namespaces/{ns}/claims',
      resend: 'with_key',
      times: { body: 'ClaimRequest' },
      fields: ['runs', 'beat_within'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/cloudevents` */
  listEvents(
    options?: CallOptions & {
      type?: string;
      source?: string;
      from?: number;
      wait?: Duration;
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.CloudEventPage> {
    const operation: Operation = {
      id: 'list_events',
      method: 'GET',
      path: '/v1/namespaces/{ns}/cloudevents',
      resend: 'read',
      query: ['type', 'source', 'from', 'wait', 'limit', 'page_token'],
      times: { wait: 'duration' },
      fields: ['items', 'next', 'inbox'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/cloudevents` */
  sendEvents(body: T.CloudEvent[], options?: CallOptions): Promise<T.EventResults> {
    const operation: Operation = {
      id: 'send_events',
      method: 'POST',
      path: '/v1/namespaces/{ns}/cloudevents',
      resend: 'always',
      sends: 'application/cloudevents-batch+json',
      statuses: [202],
      fields: ['results'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/cloudevents/{number}/matches` */
  listEventMatches(
    number: number,
    options?: CallOptions & { limit?: number; page_token?: string },
  ): Promise<T.PageEventMatch> {
    const operation: Operation = {
      id: 'list_event_matches',
      method: 'GET',
      path: '/v1/namespaces/{ns}/cloudevents/{number}/matches',
      resend: 'read',
      query: ['limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { number }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/completions` */
  complete(body: I.CompleteRequest, options?: CallOptions): Promise<T.Completed> {
    const operation: Operation = {
      id: 'complete',
      method: 'POST',
      path: '/v1/namespaces/{ns}/completions',
      resend: 'always',
      times: { body: 'CompleteRequest' },
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/events` */
  runEvents(
    options?: CallOptions & {
      after?: string;
      task?: string;
      state?: 'pending' | 'running' | 'retrying' | 'succeeded' | 'failed' | 'cancelled' | 'timed_out' | 'missed';
      wait?: Duration;
    },
  ): Promise<T.RunEventPage> {
    const operation: Operation = {
      id: 'run_events',
      method: 'GET',
      path: '/v1/namespaces/{ns}/events',
      resend: 'read',
      query: ['after', 'task', 'state', 'wait'],
      times: { wait: 'duration' },
      fields: ['items', 'next'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/findings` */
  listFindings(options?: CallOptions & { page_token?: string }): Promise<T.PageFinding> {
    const operation: Operation = {
      id: 'list_findings',
      method: 'GET',
      path: '/v1/namespaces/{ns}/findings',
      resend: 'read',
      query: ['page_token'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/forecast` */
  forecast(
    options?: CallOptions & { within?: Duration; label?: string | string[]; limit?: number },
  ): Promise<T.Forecast> {
    const operation: Operation = {
      id: 'forecast',
      method: 'GET',
      path: '/v1/namespaces/{ns}/forecast',
      resend: 'read',
      query: ['within', 'label', 'limit'],
      times: { within: 'duration' },
      fields: ['until', 'total', 'items', 'minutes', 'incomplete'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/heartbeats` */
  beat(body: T.BeatRequest, options?: CallOptions): Promise<T.Beaten> {
    const operation: Operation = {
      id: 'beat',
      method: 'POST',
      path: '/v1/namespaces/{ns}/heartbeats',
      resend: 'always',
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/hooks` */
  listHooks(options?: CallOptions): Promise<T.PageHookView> {
    const operation: Operation = {
      id: 'list_hooks',
      method: 'GET',
      path: '/v1/namespaces/{ns}/hooks',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/hooks/{name}` */
  getHook(name: string, options?: CallOptions): Promise<T.HookView> {
    const operation: Operation = {
      id: 'get_hook',
      method: 'GET',
      path: '/v1/namespaces/{ns}/hooks/{name}',
      resend: 'read',
      fields: ['type', 'secret', 'name'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/hooks/{name}` */
  putHook(name: string, body: T.HookSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation: Operation = {
      id: 'put_hook',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/hooks/{name}',
      resend: 'always',
      statuses: [200, 201],
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/hooks/{name}` */
  receiveHook(name: string, body: Record<string, unknown>, options?: CallOptions): Promise<T.EventResults> {
    const operation: Operation = {
      id: 'receive_hook',
      method: 'POST',
      path: '/v1/namespaces/{ns}/hooks/{name}',
      resend: 'never',
      statuses: [202],
      fields: ['results'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/hooks/{name}` */
  deleteHook(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_hook',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/hooks/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/logs` */
  appendLogs(body: T.AppendLogsRequest, options?: CallOptions): Promise<T.LogsAppended> {
    const operation: Operation = {
      id: 'append_logs',
      method: 'POST',
      path: '/v1/namespaces/{ns}/logs',
      resend: 'always',
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/outages` */
  listOutages(options?: CallOptions): Promise<T.PageOutage> {
    const operation: Operation = {
      id: 'list_outages',
      method: 'GET',
      path: '/v1/namespaces/{ns}/outages',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/plugins` */
  listPlugins(options?: CallOptions): Promise<T.PagePluginView> {
    const operation: Operation = {
      id: 'list_plugins',
      method: 'GET',
      path: '/v1/namespaces/{ns}/plugins',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/plugins/{name}` */
  getPlugin(name: string, options?: CallOptions): Promise<T.PluginView> {
    const operation: Operation = {
      id: 'get_plugin',
      method: 'GET',
      path: '/v1/namespaces/{ns}/plugins/{name}',
      resend: 'read',
      fields: ['name', 'versions'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/plugins/{name}` */
  putPlugin(name: string, body: I.PluginSpec, options?: CallOptions): Promise<T.Written> {
    const operation: Operation = {
      id: 'put_plugin',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/plugins/{name}',
      resend: 'always',
      times: { body: 'PluginSpec' },
      statuses: [200, 201],
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/plugins/{name}` */
  deletePlugin(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_plugin',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/plugins/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/preview` */
  preview(body: I.TaskSpecSentBack, options?: CallOptions & { count?: number; after?: Instant }): Promise<T.Preview> {
    const operation: Operation = {
      id: 'preview',
      method: 'POST',
      path: '/v1/namespaces/{ns}/preview',
      resend: 'read',
      query: ['count', 'after'],
      times: { after: 'instant', body: 'TaskSpecSentBack' },
      fields: ['items'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/queues` */
  listQueues(options?: CallOptions & { include?: 'age' }): Promise<T.PageQueueView> {
    const operation: Operation = {
      id: 'list_queues',
      method: 'GET',
      path: '/v1/namespaces/{ns}/queues',
      resend: 'read',
      query: ['include'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/queues/{name}` */
  getQueue(name: string, options?: CallOptions): Promise<T.QueueView> {
    const operation: Operation = {
      id: 'get_queue',
      method: 'GET',
      path: '/v1/namespaces/{ns}/queues/{name}',
      resend: 'read',
      fields: ['name', 'paused', 'created_at', 'waiting', 'leased'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/queues/{name}` */
  putQueue(
    name: string,
    body: I.QueueSettingsSentBack,
    options?: CallOptions & { set?: string },
  ): Promise<T.QueueView> {
    const operation: Operation = {
      id: 'put_queue',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/queues/{name}',
      resend: 'always',
      query: ['set'],
      times: { body: 'QueueSettingsSentBack' },
      fields: ['name', 'paused', 'created_at', 'waiting', 'leased'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/queues/{name}` */
  deleteQueue(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_queue',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/queues/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/queues/{name}/dead` */
  listDead(
    name: string,
    options?: CallOptions & { task?: string; limit?: number; page_token?: string },
  ): Promise<T.PageRunView> {
    const operation: Operation = {
      id: 'list_dead',
      method: 'GET',
      path: '/v1/namespaces/{ns}/queues/{name}/dead',
      resend: 'read',
      query: ['task', 'limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/queues/{name}/dead/purge` */
  purgeDead(name: string, body?: T.PurgeRequest, options?: CallOptions): Promise<T.DeadAnswer> {
    const operation: Operation = {
      id: 'purge_dead',
      method: 'POST',
      path: '/v1/namespaces/{ns}/queues/{name}/dead/purge',
      resend: 'never',
      fields: ['runs', 'more'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/queues/{name}/dead/replay` */
  replayDead(
    name: string,
    body?: T.DeadRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.DeadAnswer> {
    const operation: Operation = {
      id: 'replay_dead',
      method: 'POST',
      path: '/v1/namespaces/{ns}/queues/{name}/dead/replay',
      resend: 'with_key',
      headers: { idempotencyKey: 'Idempotency-Key' },
      fields: ['runs', 'more'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/queues/{name}/runs` */
  listQueued(name: string, options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageRunView> {
    const operation: Operation = {
      id: 'list_queued',
      method: 'GET',
      path: '/v1/namespaces/{ns}/queues/{name}/runs',
      resend: 'read',
      query: ['limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/run-counts` */
  countRuns(options?: CallOptions & { since?: Instant | Duration }): Promise<T.PageRunCounts> {
    const operation: Operation = {
      id: 'count_runs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/run-counts',
      resend: 'read',
      query: ['since'],
      times: { since: 'time' },
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs` */
  findRuns(
    options?: CallOptions & {
      state?: string;
      since?: Instant | Duration;
      until?: Instant | Duration;
      label?: string | string[];
      run_label?: string | string[];
      task?: string;
      delayed?: boolean;
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.PageRunView> {
    const operation: Operation = {
      id: 'find_runs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs',
      resend: 'read',
      query: ['state', 'since', 'until', 'label', 'run_label', 'task', 'delayed', 'limit', 'page_token'],
      times: { since: 'time', until: 'time' },
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}` */
  getRun(id: string, options?: CallOptions & { wait?: Duration }): Promise<T.RunView> {
    const operation: Operation = {
      id: 'get_run',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}',
      resend: 'read',
      query: ['wait'],
      times: { wait: 'duration' },
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/cancel` */
  cancelRun(id: string, options?: CallOptions & { grace?: Duration; force?: boolean }): Promise<T.RunView> {
    const operation: Operation = {
      id: 'cancel_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/cancel',
      resend: 'never',
      query: ['grace', 'force'],
      times: { grace: 'duration' },
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/logs` */
  runLogs(id: string, options?: CallOptions & { attempt?: number; from?: number; wait?: Duration }): Promise<T.RunLog> {
    const operation: Operation = {
      id: 'run_logs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/logs',
      resend: 'read',
      query: ['attempt', 'from', 'wait'],
      times: { wait: 'duration' },
      fields: ['node', 'attempt', 'ended', 'items', 'next'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/parts` */
  runParts(id: string, options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageRunView> {
    const operation: Operation = {
      id: 'run_parts',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/parts',
      resend: 'read',
      query: ['limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/pause` */
  pauseRun(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation: Operation = {
      id: 'pause_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/pause',
      resend: 'always',
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/priority` */
  prioritizeRun(id: string, body: T.PriorityRequest, options?: CallOptions): Promise<T.RunView> {
    const operation: Operation = {
      id: 'prioritize_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/priority',
      resend: 'always',
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/reschedule` */
  rescheduleRun(id: string, body: I.RescheduleRequest, options?: CallOptions): Promise<T.RunView> {
    const operation: Operation = {
      id: 'reschedule_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/reschedule',
      resend: 'never',
      times: { body: 'RescheduleRequest' },
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/resume` */
  resumeRun(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation: Operation = {
      id: 'resume_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/resume',
      resend: 'never',
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/retry` */
  retryRun(
    id: string,
    body?: T.RetryRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.Triggered> {
    const operation: Operation = {
      id: 'retry_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/retry',
      resend: 'with_key',
      headers: { idempotencyKey: 'Idempotency-Key' },
      statuses: [202],
      fields: ['run', 'occurrence_id'],
    };
    return this.#send(operation, { id }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/retry-now` */
  retryRunNow(id: string, options?: CallOptions): Promise<T.RunView> {
    const operation: Operation = {
      id: 'retry_run_now',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/retry-now',
      resend: 'never',
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/retry-plan` */
  planRetry(id: string, body?: T.RetryRequest, options?: CallOptions): Promise<T.RetryPlan> {
    const operation: Operation = {
      id: 'plan_retry',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/retry-plan',
      resend: 'read',
      fields: ['steps'],
    };
    return this.#send(operation, { id }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/settle` */
  settleRun(id: string, body: T.SettleRequest, options?: CallOptions): Promise<T.RunView> {
    const operation: Operation = {
      id: 'settle_run',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/settle',
      resend: 'never',
      fields: [
        'id',
        'occurrence_id',
        'task_id',
        'version',
        'origin',
        'scheduled_at',
        'due_at',
        'fired_at',
        'state',
        'attempt',
        'fencing_token',
        'node',
        'attempts',
      ],
    };
    return this.#send(operation, { id }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/steps` */
  listSteps(
    id: string,
    options?: CallOptions & { step?: string; limit?: number; page_token?: string },
  ): Promise<T.PageStepView> {
    const operation: Operation = {
      id: 'list_steps',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/steps',
      resend: 'read',
      query: ['step', 'limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/steps/{step}/reject` */
  rejectStep(id: string, step: string, body?: T.RejectRequest, options?: CallOptions): Promise<T.StepView> {
    const operation: Operation = {
      id: 'reject_step',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/steps/{step}/reject',
      resend: 'always',
      fields: ['step', 'state'],
    };
    return this.#send(operation, { id, step }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs/{id}/steps/{step}/signal` */
  signalStep(id: string, step: string, body?: T.SignalRequest, options?: CallOptions): Promise<T.StepView> {
    const operation: Operation = {
      id: 'signal_step',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs/{id}/steps/{step}/signal',
      resend: 'always',
      fields: ['step', 'state'],
    };
    return this.#send(operation, { id, step }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/runs/{id}/why` */
  why(id: string, options?: CallOptions): Promise<T.WhyView> {
    const operation: Operation = {
      id: 'why',
      method: 'GET',
      path: '/v1/namespaces/{ns}/runs/{id}/why',
      resend: 'read',
      fields: ['state', 'why', 'detail'],
    };
    return this.#send(operation, { id }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/runs:cancel` */
  cancelRuns(body: I.RunSelection, options?: CallOptions): Promise<T.SelectedRuns> {
    const operation: Operation = {
      id: 'cancel_runs',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs:cancel',
      resend: 'never',
      times: { body: 'RunSelection' },
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs:erase` */
  eraseRuns(body: T.EraseRequest, options?: CallOptions): Promise<T.ErasedRuns> {
    const operation: Operation = {
      id: 'erase_runs',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs:erase',
      resend: 'always',
      fields: ['erased', 'remaining'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs:move` */
  moveRuns(body: I.RunSelection, options?: CallOptions): Promise<T.SelectedRuns> {
    const operation: Operation = {
      id: 'move_runs',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs:move',
      resend: 'never',
      times: { body: 'RunSelection' },
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `POST /v1/namespaces/{ns}/runs:retry` */
  retryRuns(body: I.RunSelection, options?: CallOptions): Promise<T.SelectedRuns> {
    const operation: Operation = {
      id: 'retry_runs',
      method: 'POST',
      path: '/v1/namespaces/{ns}/runs:retry',
      resend: 'never',
      times: { body: 'RunSelection' },
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/secrets` */
  listSecrets(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.PageSecretView> {
    const operation: Operation = {
      id: 'list_secrets',
      method: 'GET',
      path: '/v1/namespaces/{ns}/secrets',
      resend: 'read',
      query: ['consistency'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/secrets/{name}` */
  putSecret(name: string, body: I.PutSecret, options?: CallOptions): Promise<T.SecretView> {
    const operation: Operation = {
      id: 'put_secret',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/secrets/{name}',
      resend: 'always',
      times: { body: 'PutSecret' },
      fields: ['name', 'changed_at'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/secrets/{name}` */
  deleteSecret(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_secret',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/secrets/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/sources` */
  listSources(options?: CallOptions): Promise<T.PageSourceView> {
    const operation: Operation = {
      id: 'list_sources',
      method: 'GET',
      path: '/v1/namespaces/{ns}/sources',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/sources/{name}` */
  getSource(name: string, options?: CallOptions): Promise<T.SourceView> {
    const operation: Operation = {
      id: 'get_source',
      method: 'GET',
      path: '/v1/namespaces/{ns}/sources/{name}',
      resend: 'read',
      fields: [
        'broker',
        'topic',
        'name',
        'state',
        'node',
        'partitions',
        'accepted',
        'duplicates',
        'rejected',
        'rejects',
      ],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/sources/{name}` */
  putSource(name: string, body: T.SourceSpecSentBack, options?: CallOptions): Promise<T.Written> {
    const operation: Operation = {
      id: 'put_source',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/sources/{name}',
      resend: 'always',
      statuses: [200, 201],
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/sources/{name}` */
  deleteSource(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_source',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/sources/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/sources/{name}/rejected` */
  listRejected(
    name: string,
    options?: CallOptions & { limit?: number; page_token?: string },
  ): Promise<T.PageKeptMessageView> {
    const operation: Operation = {
      id: 'list_rejected',
      method: 'GET',
      path: '/v1/namespaces/{ns}/sources/{name}/rejected',
      resend: 'read',
      query: ['limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/sources/{name}/rejected/purge` */
  purgeRejected(name: string, body: T.MessageSelection, options?: CallOptions): Promise<T.Settled> {
    const operation: Operation = {
      id: 'purge_rejected',
      method: 'POST',
      path: '/v1/namespaces/{ns}/sources/{name}/rejected/purge',
      resend: 'never',
      fields: ['done', 'left'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/sources/{name}/rejected/replay` */
  replayRejected(name: string, body: T.MessageSelection, options?: CallOptions): Promise<T.Settled> {
    const operation: Operation = {
      id: 'replay_rejected',
      method: 'POST',
      path: '/v1/namespaces/{ns}/sources/{name}/rejected/replay',
      resend: 'never',
      fields: ['done', 'left'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/sources/{name}/seek` */
  seekSource(name: string, body: I.SourceSeek, options?: CallOptions): Promise<T.Written> {
    const operation: Operation = {
      id: 'seek_source',
      method: 'POST',
      path: '/v1/namespaces/{ns}/sources/{name}/seek',
      resend: 'never',
      times: { body: 'SourceSeek' },
      fields: ['name', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/steps` */
  storeSteps(body: I.StepsRequest, options?: CallOptions): Promise<T.StepsResponse> {
    const operation: Operation = {
      id: 'store_steps',
      method: 'POST',
      path: '/v1/namespaces/{ns}/steps',
      resend: 'always',
      times: { body: 'StepsRequest' },
      fields: ['runs'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks` */
  listTasks(
    options?: CallOptions & {
      prefix?: string;
      state?: 'active' | 'paused' | 'finished';
      due_after?: Instant;
      due_before?: Instant;
      search?: string;
      failing?: boolean;
      label?: string | string[];
      limit?: number;
      page_token?: string;
      include?: 'status' | 'summary';
      consistency?: 'linearizable' | 'stale';
    },
  ): Promise<T.PageTaskView> {
    const operation: Operation = {
      id: 'list_tasks',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks',
      resend: 'read',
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
      times: { due_after: 'instant', due_before: 'instant' },
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks` */
  createTask(body: I.TaskSpecSentBack, options?: CallOptions & { idempotencyKey?: string }): Promise<T.TaskWritten> {
    const operation: Operation = {
      id: 'create_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks',
      resend: 'with_key',
      headers: { idempotencyKey: 'Idempotency-Key' },
      times: { body: 'TaskSpecSentBack' },
      statuses: [201],
      fields: ['id', 'namespace', 'name', 'version', 'state', 'change'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}` */
  getTask(
    name: string,
    options?: CallOptions & { include?: 'status' | 'summary'; consistency?: 'linearizable' | 'stale' },
  ): Promise<T.TaskView> {
    const operation: Operation = {
      id: 'get_task',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}',
      resend: 'read',
      query: ['include', 'consistency'],
      fields: ['target', 'id', 'namespace', 'name', 'version', 'state', 'created_at', 'updated_at', 'tally'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/tasks/{name}` */
  putTask(
    name: string,
    body: I.TaskSpecSentBack,
    options?: CallOptions & { ifMatch?: string; ifNoneMatch?: '*' },
  ): Promise<T.TaskWritten> {
    const operation: Operation = {
      id: 'put_task',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/tasks/{name}',
      resend: 'always',
      headers: { ifMatch: 'If-Match', ifNoneMatch: 'If-None-Match' },
      times: { body: 'TaskSpecSentBack' },
      statuses: [200, 201],
      fields: ['id', 'namespace', 'name', 'version', 'state', 'change'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/namespaces/{ns}/tasks/{name}` */
  deleteTask(
    name: string,
    options?: CallOptions & { runs?: 'keep' | 'cancel'; ifMatch?: string },
  ): Promise<T.TaskWritten> {
    const operation: Operation = {
      id: 'delete_task',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/tasks/{name}',
      resend: 'by_id',
      query: ['runs'],
      headers: { ifMatch: 'If-Match' },
      fields: ['id', 'namespace', 'name', 'version', 'state', 'change'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/backfills` */
  listBackfills(name: string, options?: CallOptions): Promise<T.PageBackfillView> {
    const operation: Operation = {
      id: 'list_backfills',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/backfills` */
  startBackfill(
    name: string,
    body: I.BackfillRequest,
    options?: CallOptions & { idempotencyKey?: string },
  ): Promise<T.BackfillView> {
    const operation: Operation = {
      id: 'start_backfill',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills',
      resend: 'with_key',
      headers: { idempotencyKey: 'Idempotency-Key' },
      times: { body: 'BackfillRequest' },
      statuses: [202],
      fields: ['id', 'state', 'from', 'to', 'rate', 'total', 'started', 'deduplicated', 'left_out', 'created_at'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/backfills/preview` */
  previewBackfill(name: string, body: I.BackfillRequest, options?: CallOptions): Promise<T.BackfillPreview> {
    const operation: Operation = {
      id: 'preview_backfill',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills/preview',
      resend: 'read',
      times: { body: 'BackfillRequest' },
      fields: ['items', 'already_fired', 'unknown'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel` */
  cancelBackfill(name: string, backfill: number, options?: CallOptions): Promise<T.BackfillView> {
    const operation: Operation = {
      id: 'cancel_backfill',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel',
      resend: 'always',
      fields: ['id', 'state', 'from', 'to', 'rate', 'total', 'started', 'deduplicated', 'left_out', 'created_at'],
    };
    return this.#send(operation, { name, backfill }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/ledger` */
  getLedger(
    name: string,
    options?: CallOptions & {
      after?: Instant;
      before?: Instant;
      newest_first?: boolean;
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.LedgerView> {
    const operation: Operation = {
      id: 'get_ledger',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/ledger',
      resend: 'read',
      query: ['after', 'before', 'newest_first', 'limit', 'page_token'],
      times: { after: 'instant', before: 'instant' },
      fields: ['task_id', 'tally', 'folded', 'items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/matches` */
  listMatches(
    name: string,
    options?: CallOptions & {
      state?: 'pending' | 'running' | 'retrying' | 'succeeded' | 'failed' | 'cancelled' | 'timed_out' | 'missed';
      limit?: number;
      page_token?: string;
    },
  ): Promise<T.PageMatchView> {
    const operation: Operation = {
      id: 'list_matches',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/matches',
      resend: 'read',
      query: ['state', 'limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/matches/cancel` */
  cancelMatches(name: string, body: T.MatchSelection, options?: CallOptions): Promise<T.Settled> {
    const operation: Operation = {
      id: 'cancel_matches',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/matches/cancel',
      resend: 'never',
      fields: ['done', 'left'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/matches/replay` */
  replayMatches(name: string, body: T.MatchSelection, options?: CallOptions): Promise<T.Settled> {
    const operation: Operation = {
      id: 'replay_matches',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/matches/replay',
      resend: 'never',
      fields: ['done', 'left'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/pause` */
  pauseTask(name: string, options?: CallOptions & { ifMatch?: string }): Promise<T.TaskWritten> {
    const operation: Operation = {
      id: 'pause_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/pause',
      resend: 'always',
      headers: { ifMatch: 'If-Match' },
      fields: ['id', 'namespace', 'name', 'version', 'state', 'change'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/pauses` */
  listPauses(name: string, options?: CallOptions): Promise<T.PagePauseView> {
    const operation: Operation = {
      id: 'list_pauses',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/pauses',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/preview` */
  previewTask(name: string, options?: CallOptions & { count?: number; after?: Instant }): Promise<T.Preview> {
    const operation: Operation = {
      id: 'preview_task',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/preview',
      resend: 'read',
      query: ['count', 'after'],
      times: { after: 'instant' },
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/purge` */
  purgeRuns(name: string, body: I.PurgeRunsRequest, options?: CallOptions): Promise<T.PurgedRuns> {
    const operation: Operation = {
      id: 'purge_runs',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/purge',
      resend: 'never',
      times: { body: 'PurgeRunsRequest' },
      fields: ['removed', 'left', 'more'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/resume` */
  resumeTask(
    name: string,
    options?: CallOptions & { skip?: boolean; dry_run?: boolean; ifMatch?: string },
  ): Promise<T.TaskWritten> {
    const operation: Operation = {
      id: 'resume_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/resume',
      resend: 'always',
      query: ['skip', 'dry_run'],
      headers: { ifMatch: 'If-Match' },
      fields: ['id', 'namespace', 'name', 'version', 'state', 'change'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/rollback` */
  rollbackTask(
    name: string,
    body: T.RollbackRequest,
    options?: CallOptions & { dry_run?: boolean; ifMatch?: string },
  ): Promise<T.TaskWritten> {
    const operation: Operation = {
      id: 'rollback_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/rollback',
      resend: 'never',
      query: ['dry_run'],
      headers: { ifMatch: 'If-Match' },
      fields: ['id', 'namespace', 'name', 'version', 'state', 'change'],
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
    const operation: Operation = {
      id: 'list_runs',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/runs',
      resend: 'read',
      query: ['state', 'limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/trigger` */
  triggerTask(
    name: string,
    body?: I.TriggerRequest,
    options?: CallOptions & { wait?: Duration; idempotencyKey?: string; idempotencyTtl?: Duration },
  ): Promise<T.Triggered> {
    const operation: Operation = {
      id: 'trigger_task',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/trigger',
      resend: 'with_key',
      query: ['wait'],
      headers: { idempotencyKey: 'Idempotency-Key', idempotencyTtl: 'Idempotency-TTL' },
      times: { wait: 'duration', idempotencyTtl: 'duration', body: 'TriggerRequest' },
      statuses: [202],
      fields: ['run', 'occurrence_id'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks/{name}/trigger:batch` */
  triggerBatch(
    name: string,
    body: readonly I.TriggerRequest[],
    options?: CallOptions & { idempotencyKey?: string; idempotencyTtl?: Duration },
  ): Promise<T.JobLine[]> {
    const operation: Operation = {
      id: 'trigger_batch',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks/{name}/trigger:batch',
      resend: 'with_key',
      headers: { idempotencyKey: 'Idempotency-Key', idempotencyTtl: 'Idempotency-TTL' },
      sends: 'application/x-ndjson',
      returns: 'application/x-ndjson',
      times: { idempotencyTtl: 'duration', body: 'TriggerRequest' },
      fields: ['line', 'status'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/versions` */
  listVersions(name: string, options?: CallOptions): Promise<T.PageVersionInfo> {
    const operation: Operation = {
      id: 'list_versions',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/versions',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/namespaces/{ns}/tasks/{name}/versions/{version}` */
  getVersion(name: string, version: number, options?: CallOptions): Promise<T.VersionView> {
    const operation: Operation = {
      id: 'get_version',
      method: 'GET',
      path: '/v1/namespaces/{ns}/tasks/{name}/versions/{version}',
      resend: 'read',
      fields: ['version', 'at', 'target'],
    };
    return this.#send(operation, { name, version }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks:batch` */
  createBatch(
    body: readonly I.TaskSpecSentBack[],
    options?: CallOptions & { mode?: 'create' | 'upsert' | 'dry_run'; idempotencyKey?: string },
  ): Promise<T.BatchLine[]> {
    const operation: Operation = {
      id: 'create_batch',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks:batch',
      resend: 'with_key',
      query: ['mode'],
      headers: { idempotencyKey: 'Idempotency-Key' },
      sends: 'application/x-ndjson',
      returns: 'application/x-ndjson',
      times: { body: 'TaskSpecSentBack' },
      fields: ['line', 'status'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks:delete` */
  deleteTasks(body: T.DeleteTasks, options?: CallOptions): Promise<T.DeletedTasks> {
    const operation: Operation = {
      id: 'delete_tasks',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks:delete',
      resend: 'never',
      fields: ['items'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `POST /v1/namespaces/{ns}/tasks:sync` */
  syncTasks(body: T.SyncRequest, options?: CallOptions): Promise<T.Synced> {
    const operation: Operation = {
      id: 'sync_tasks',
      method: 'POST',
      path: '/v1/namespaces/{ns}/tasks:sync',
      resend: 'always',
      fields: ['tasks', 'warnings'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/namespaces/{ns}/workers` */
  listWorkers(options?: CallOptions & { limit?: number; page_token?: string }): Promise<T.PageWorkerView> {
    const operation: Operation = {
      id: 'list_workers',
      method: 'GET',
      path: '/v1/namespaces/{ns}/workers',
      resend: 'read',
      query: ['limit', 'page_token'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `DELETE /v1/namespaces/{ns}/workers/{name}` */
  forgetWorker(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'forget_worker',
      method: 'DELETE',
      path: '/v1/namespaces/{ns}/workers/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/workers/{name}/drain` */
  drainWorker(name: string, options?: CallOptions): Promise<T.WorkerView> {
    const operation: Operation = {
      id: 'drain_worker',
      method: 'POST',
      path: '/v1/namespaces/{ns}/workers/{name}/drain',
      resend: 'always',
      fields: ['name', 'state', 'since', 'heard_at'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `PUT /v1/namespaces/{ns}/workers/{name}/machine` */
  reportMachine(name: string, body: T.MachineReport, options?: CallOptions): Promise<T.MachineStatus> {
    const operation: Operation = {
      id: 'report_machine',
      method: 'PUT',
      path: '/v1/namespaces/{ns}/workers/{name}/machine',
      resend: 'always',
      fields: ['order'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `POST /v1/namespaces/{ns}/workers/{name}/pause` */
  pauseWorker(name: string, options?: CallOptions): Promise<T.WorkerView> {
    const operation: Operation = {
      id: 'pause_worker',
      method: 'POST',
      path: '/v1/namespaces/{ns}/workers/{name}/pause',
      resend: 'always',
      fields: ['name', 'state', 'since', 'heard_at'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/namespaces/{ns}/workers/{name}/resume` */
  resumeWorker(name: string, options?: CallOptions): Promise<T.WorkerView> {
    const operation: Operation = {
      id: 'resume_worker',
      method: 'POST',
      path: '/v1/namespaces/{ns}/workers/{name}/resume',
      resend: 'always',
      fields: ['name', 'state', 'since', 'heard_at'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/roles` */
  listRoles(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.PageRoleView> {
    const operation: Operation = {
      id: 'list_roles',
      method: 'GET',
      path: '/v1/roles',
      resend: 'read',
      query: ['consistency'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `PUT /v1/roles/{name}` */
  putRole(name: string, body: T.PutRoleSentBack, options?: CallOptions): Promise<T.RoleView> {
    const operation: Operation = {
      id: 'put_role',
      method: 'PUT',
      path: '/v1/roles/{name}',
      resend: 'always',
      fields: ['name', 'rights', 'built_in'],
    };
    return this.#send(operation, { name }, body, options);
  }

  /** `DELETE /v1/roles/{name}` */
  deleteRole(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'delete_role',
      method: 'DELETE',
      path: '/v1/roles/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/session` */
  getSession(options?: CallOptions & { namespace?: string }): Promise<T.Session> {
    const operation: Operation = {
      id: 'get_session',
      method: 'GET',
      path: '/v1/session',
      resend: 'read',
      query: ['namespace'],
      fields: ['name', 'node', 'authentication', 'permissions'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/session` */
  signIn(options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'sign_in',
      method: 'POST',
      path: '/v1/session',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `DELETE /v1/session` */
  signOut(options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'sign_out',
      method: 'DELETE',
      path: '/v1/session',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/session:finish` */
  finishSignIn(body: T.FinishSignIn, options?: CallOptions): Promise<T.SignInRedirect> {
    const operation: Operation = {
      id: 'finish_sign_in',
      method: 'POST',
      path: '/v1/session:finish',
      resend: 'never',
      fields: ['url'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/session:providers` */
  listSignInProviders(options?: CallOptions): Promise<T.PageSignInProvider> {
    const operation: Operation = {
      id: 'list_sign_in_providers',
      method: 'GET',
      path: '/v1/session:providers',
      resend: 'read',
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/session:renew` */
  renewSession(options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'renew_session',
      method: 'POST',
      path: '/v1/session:renew',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/session:start` */
  startSignIn(body: T.StartSignIn, options?: CallOptions): Promise<T.SignInRedirect> {
    const operation: Operation = {
      id: 'start_sign_in',
      method: 'POST',
      path: '/v1/session:start',
      resend: 'never',
      fields: ['url'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `GET /v1/tokens` */
  listTokens(options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.PageTokenView> {
    const operation: Operation = {
      id: 'list_tokens',
      method: 'GET',
      path: '/v1/tokens',
      resend: 'read',
      query: ['consistency'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `POST /v1/tokens` */
  createToken(body: I.CreateToken, options?: CallOptions): Promise<T.TokenCreated> {
    const operation: Operation = {
      id: 'create_token',
      method: 'POST',
      path: '/v1/tokens',
      resend: 'never',
      times: { body: 'CreateToken' },
      statuses: [201],
      fields: ['name', 'grants', 'created_at', 'created_by', 'secret'],
    };
    return this.#send(operation, {}, body, options);
  }

  /** `DELETE /v1/tokens` */
  revokeTokensMadeBy(options: CallOptions & { made_by: string }): Promise<T.PageTokenView> {
    const operation: Operation = {
      id: 'revoke_tokens_made_by',
      method: 'DELETE',
      path: '/v1/tokens',
      resend: 'never',
      query: ['made_by'],
      fields: ['items'],
    };
    return this.#send(operation, {}, undefined, options);
  }

  /** `GET /v1/tokens/{name}` */
  getToken(name: string, options?: CallOptions & { consistency?: 'linearizable' | 'stale' }): Promise<T.TokenView> {
    const operation: Operation = {
      id: 'get_token',
      method: 'GET',
      path: '/v1/tokens/{name}',
      resend: 'read',
      query: ['consistency'],
      fields: ['name', 'grants', 'created_at', 'created_by'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `DELETE /v1/tokens/{name}` */
  revokeToken(name: string, options?: CallOptions): Promise<void> {
    const operation: Operation = {
      id: 'revoke_token',
      method: 'DELETE',
      path: '/v1/tokens/{name}',
      resend: 'never',
      statuses: [204],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `POST /v1/tokens/{name}/replace` */
  replaceFileToken(name: string, options?: CallOptions): Promise<T.TokenCreated> {
    const operation: Operation = {
      id: 'replace_file_token',
      method: 'POST',
      path: '/v1/tokens/{name}/replace',
      resend: 'never',
      fields: ['name', 'grants', 'created_at', 'created_by', 'secret'],
    };
    return this.#send(operation, { name }, undefined, options);
  }

  /** `GET /v1/whoami` */
  whoami(options?: CallOptions): Promise<T.Whoami> {
    const operation: Operation = {
      id: 'whoami',
      method: 'GET',
      path: '/v1/whoami',
      resend: 'read',
      fields: ['name', 'grants'],
    };
    return this.#send(operation, {}, undefined, options);
  }
}
