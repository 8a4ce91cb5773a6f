// Generated from the OpenAPI document by `npm run types`.
export interface paths {
"/v1/audit": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_audit"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/brokers": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_brokers"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/brokers/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_broker"];
put: operations["put_broker"];
post?: never;
delete: operations["delete_broker"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_cluster"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/digest": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_digest"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/dumps": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["open_dump"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/dumps/{id}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["read_dump"];
put?: never;
post?: never;
delete: operations["close_dump"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/leader": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["transfer_leader"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/load": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_load"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/nodes": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["add_node"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/nodes/{id}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post?: never;
delete: operations["remove_node"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/resume": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["resume_cluster"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/resume/preview": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["preview_resume"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/shards": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_shards"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/cluster/storage": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_storage"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_namespaces"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_namespace"];
put: operations["create_namespace"];
post?: never;
delete: operations["delete_namespace"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/alerts": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_alerts"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/alerts/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_alert"];
put: operations["put_alert"];
post?: never;
delete: operations["delete_alert"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/alerts/{name}/silence": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["silence_alert"];
delete: operations["unsilence_alert"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/alerts/{name}/test": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["test_alert"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/approvals": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_approvals"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/calendars": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_calendars"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/calendars/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_calendar"];
put: operations["put_calendar"];
post?: never;
delete: operations["delete_calendar"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/claims": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["claim"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/cloudevents": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_events"];
put?: never;
post: operations["send_events"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/cloudevents/{number}/matches": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_event_matches"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/completions": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["complete"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/events": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["run_events"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/findings": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_findings"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/forecast": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["forecast"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/heartbeats": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["beat"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/hooks": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_hooks"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/hooks/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_hook"];
put: operations["put_hook"];
post: operations["receive_hook"];
delete: operations["delete_hook"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/logs": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["append_logs"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/outages": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_outages"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/plugins": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_plugins"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/plugins/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_plugin"];
put: operations["put_plugin"];
post?: never;
delete: operations["delete_plugin"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/preview": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["preview"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/queues": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_queues"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/queues/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_queue"];
put: operations["put_queue"];
post?: never;
delete: operations["delete_queue"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/queues/{name}/dead": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_dead"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/queues/{name}/dead/purge": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["purge_dead"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/queues/{name}/dead/replay": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["replay_dead"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/queues/{name}/runs": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_queued"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/run-counts": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["count_runs"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["find_runs"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_run"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/cancel": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["cancel_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/logs": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["run_logs"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/parts": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["run_parts"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/pause": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["pause_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/priority": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["prioritize_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/reschedule": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["reschedule_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/resume": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["resume_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/retry": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["retry_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/retry-now": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["retry_run_now"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/retry-plan": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["plan_retry"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/settle": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["settle_run"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/steps": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_steps"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/steps/{step}/reject": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["reject_step"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/steps/{step}/signal": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["signal_step"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs/{id}/why": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["why"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs:cancel": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["cancel_runs"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs:erase": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["erase_runs"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs:move": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["move_runs"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/runs:retry": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["retry_runs"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/secrets": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_secrets"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/secrets/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put: operations["put_secret"];
post?: never;
delete: operations["delete_secret"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/sources": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_sources"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/sources/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_source"];
put: operations["put_source"];
post?: never;
delete: operations["delete_source"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/sources/{name}/rejected": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_rejected"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/sources/{name}/rejected/purge": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["purge_rejected"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/sources/{name}/rejected/replay": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["replay_rejected"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/sources/{name}/seek": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["seek_source"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/steps": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["store_steps"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_tasks"];
put?: never;
post: operations["create_task"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_task"];
put: operations["put_task"];
post?: never;
delete: operations["delete_task"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/backfills": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_backfills"];
put?: never;
post: operations["start_backfill"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/backfills/preview": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["preview_backfill"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["cancel_backfill"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/ledger": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_ledger"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/matches": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_matches"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/matches/cancel": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["cancel_matches"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/matches/replay": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["replay_matches"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/pause": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["pause_task"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/pauses": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_pauses"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/preview": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["preview_task"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/purge": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["purge_runs"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/resume": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["resume_task"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/rollback": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["rollback_task"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/runs": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_runs"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/trigger": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["trigger_task"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/trigger:batch": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["trigger_batch"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/versions": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_versions"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks/{name}/versions/{version}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_version"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks:batch": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["create_batch"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks:delete": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["delete_tasks"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/tasks:sync": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["sync_tasks"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/workers": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_workers"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/workers/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post?: never;
delete: operations["forget_worker"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/workers/{name}/drain": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["drain_worker"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/workers/{name}/machine": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put: operations["report_machine"];
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/workers/{name}/pause": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["pause_worker"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/namespaces/{ns}/workers/{name}/resume": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["resume_worker"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/roles": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_roles"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/roles/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put: operations["put_role"];
post?: never;
delete: operations["delete_role"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/session": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_session"];
put?: never;
post: operations["sign_in"];
delete: operations["sign_out"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/session:finish": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["finish_sign_in"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/session:providers": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_sign_in_providers"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/session:renew": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["renew_session"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/session:start": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["start_sign_in"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/tokens": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["list_tokens"];
put?: never;
post: operations["create_token"];
delete: operations["revoke_tokens_made_by"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/tokens/{name}": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["get_token"];
put?: never;
post?: never;
delete: operations["revoke_token"];
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/tokens/{name}/replace": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get?: never;
put?: never;
post: operations["replace_file_token"];
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
"/v1/whoami": {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
get: operations["whoami"];
put?: never;
post?: never;
delete?: never;
options?: never;
head?: never;
patch?: never;
trace?: never;
};
}
export type webhooks = Record<string, never>;
export interface components {
schemas: {
/** @enum {string} */
Absence: "lost" | "signed_off" | "paused" | "draining";
AbsentWorker: {
reason: components["schemas"]["Absence"];
worker: string;
};
/** @enum {string} */
AbsentWorkers: "leave_out" | "wait" | "fail";
AddNode: {
id: components["schemas"]["NodeId"];
peer: string;
votes?: boolean;
};
AlertCondition: {
/** Format: int64 */
consecutive_failures: number;
} | {
failure_rate: components["schemas"]["FailureRate"];
} | {
missed: boolean;
} | {
not_started_within: components["schemas"]["Millis"];
} | {
not_finished_within: components["schemas"]["Millis"];
} | {
no_success_for: components["schemas"]["Millis"];
} | {
queue_age: components["schemas"]["Millis"];
} | {
lateness: components["schemas"]["Millis"];
} | {
node_down: components["schemas"]["Millis"];
} | {
anomaly: components["schemas"]["Anomaly"];
} | {
unfired_events: components["schemas"]["Millis"];
} | {
source_faults: components["schemas"]["Millis"];
} | {
hook_refusals: components["schemas"]["Millis"];
} | {
problems: boolean;
} | {
unsettled: boolean;
} | {
approval_waiting: components["schemas"]["Millis"];
} | {
worker_lost: components["schemas"]["Millis"];
};
/** @enum {string} */
AlertFormat: "json" | "slack" | "dingtalk" | "alertmanager";
AlertMail: {
ehlo?: string | null;
from: string;
oauth2?: components["schemas"]["ClientCredentials"] | null;
password?: string | null;
plaintext?: boolean;
to: string[];
username?: string | null;
};
AlertReceiver: {
body?: components["schemas"]["Json"] | null;
format?: components["schemas"]["AlertFormat"];
group?: components["schemas"]["Millis"] | null;
headers?: {
[key: string]: string | {
secret: string;
};
};
mail?: components["schemas"]["AlertMail"] | null;
other_urls?: string[];
rate?: components["schemas"]["Rate"] | null;
url: string;
};
AlertRuleView: {
for?: components["schemas"]["Millis"] | null;
labels?: components["schemas"]["BTreeMap"];
match?: components["schemas"]["AlertSelector"];
notify?: components["schemas"]["AlertReceiver"] | null;
when: components["schemas"]["AlertCondition"];
alerts: components["schemas"]["AlertView"][];
error?: string | null;
/** Format: int64 */
firing: number;
given_up?: components["schemas"]["GivenUp"] | null;
name: string;
silenced_until?: components["schemas"]["Timestamp"] | null;
/** Format: int64 */
unsent?: number;
};
AlertSelector: {
labels?: components["schemas"]["BTreeMap"];
queue?: string | null;
task?: string | null;
};
AlertSpec: {
for?: components["schemas"]["Millis"] | null;
labels?: components["schemas"]["BTreeMap"];
match?: components["schemas"]["AlertSelector"];
notify?: components["schemas"]["AlertReceiver"] | null;
when: components["schemas"]["AlertCondition"];
};
AlertTest: {
delivered: boolean;
error?: string | null;
warnings?: components["schemas"]["Warning"][];
};
AlertView: {
hook?: string | null;
node?: components["schemas"]["NodeId"] | null;
problem?: string | null;
queue?: string | null;
since: components["schemas"]["Timestamp"];
source?: string | null;
summary: string;
task?: string | null;
worker?: string | null;
};
Anomaly: {
/** @default 5 */
deviations?: components["schemas"]["Ratio"];
/**
* Format: int64
* @default 30
*/
runs?: number;
};
AppTask: {
definition: components["schemas"]["Json"];
former_names?: string[];
name: string;
};
AppendLogsRequest: {
runs: components["schemas"]["RunLines"][];
worker: string;
};
AppendedLines: {
code?: string | null;
detail?: string | null;
run: components["schemas"]["RunId"];
};
ApprovalView: {
data?: components["schemas"]["Json"] | null;
fail_unless?: string | null;
failure?: string | null;
not_by?: string[];
parents?: components["schemas"]["ParentRun"][];
paused?: boolean;
prompt?: string | null;
rejected_before?: string | null;
run: components["schemas"]["RunId"];
since: components["schemas"]["Timestamp"];
stale?: components["schemas"]["StaleResult"][];
step: string;
task: string;
until?: components["schemas"]["Timestamp"] | null;
};
AttemptRecord: {
ended_at: components["schemas"]["Timestamp"];
error?: string;
node: components["schemas"]["NodeId"];
/** Format: int64 */
number: number;
result: components["schemas"]["AttemptResult"];
/** Format: int32 */
status?: number | null;
token: components["schemas"]["Token"];
};
/** @enum {string} */
AttemptResult: "succeeded" | "failed" | "timed_out" | "cancelled" | "outcome_unknown";
AttemptStart: {
at: components["schemas"]["Timestamp"];
/** Format: int64 */
attempt: number;
released?: boolean;
worker: string;
};
AuditPage: {
items: components["schemas"]["AuditView"][];
next_page_token?: string | null;
note?: string | null;
};
AuditView: {
at: components["schemas"]["Timestamp"];
by: string;
/** Format: int64 */
count?: number;
did: string;
from?: string | null;
namespace?: string | null;
reason?: string | null;
refused?: string | null;
request?: string | null;
to?: string;
/** Format: int64 */
version?: number | null;
};
BTreeMap: {
[key: string]: string;
};
BackfillPreview: {
/** Format: int64 */
already_fired: number;
items: components["schemas"]["Timestamp"][];
/** Format: int64 */
unknown: number;
warnings?: components["schemas"]["Warning"][];
};
BackfillRequest: {
again?: boolean;
failed?: boolean;
from: components["schemas"]["Timestamp"];
rate?: components["schemas"]["Rate"] | null;
to?: components["schemas"]["Timestamp"] | null;
};
/** @enum {string} */
BackfillState: "running" | "finished" | "cancelled";
BackfillView: {
by?: string | null;
created_at: components["schemas"]["Timestamp"];
/** Format: int64 */
deduplicated: number;
ended_at?: components["schemas"]["Timestamp"] | null;
from: components["schemas"]["Timestamp"];
/** Format: int64 */
id: number;
/** Format: int64 */
left_out: number;
rate: components["schemas"]["Rate"];
reason?: string | null;
/** Format: int64 */
started: number;
state: components["schemas"]["BackfillState"];
to: components["schemas"]["Timestamp"];
/** Format: int64 */
total: number;
warnings?: components["schemas"]["Warning"][];
};
BackupTarget: {
/** Format: int64 */
keep?: number;
keep_for?: components["schemas"]["Millis"] | null;
labels?: components["schemas"]["BTreeMap"];
to: string;
};
BatchLine: {
/** Format: int64 */
line: number;
/** Format: int64 */
status: number;
task: components["schemas"]["TaskWritten"];
} | {
error: components["schemas"]["Problem"];
/** Format: int64 */
line: number;
/** Format: int64 */
status: number;
};
BeatRequest: {
runs: components["schemas"]["BeatRun"][];
worker: string;
};
BeatRun: {
checkpoint?: components["schemas"]["Json"] | null;
progress?: components["schemas"]["Ratio"] | null;
progress_data?: components["schemas"]["Json"] | null;
run: components["schemas"]["RunId"];
token: components["schemas"]["Token"];
};
Beaten: {
runs: components["schemas"]["BeatenRun"][];
};
BeatenRun: {
code?: string | null;
expires_in?: components["schemas"]["Millis"] | null;
reason?: string | null;
run: components["schemas"]["RunId"];
state: components["schemas"]["Holding"];
stop_now?: boolean;
};
/** @enum {string} */
BodyFormat: "json" | "form" | "text";
Breaker: {
/** Format: int32 */
after: number;
key?: string;
probe?: components["schemas"]["Millis"];
};
Broadcast: {
labels?: components["schemas"]["BTreeMap"];
};
/** @enum {string} */
BrokerKind: "nats" | "kafka" | "amqp" | "mqtt";
BrokerSpec: {
kind: components["schemas"]["BrokerKind"];
labels?: components["schemas"]["BTreeMap"];
namespaces?: string[];
/** Secret */
password?: string | {
secret: string;
} | null;
sasl?: components["schemas"]["SaslMechanism"] | null;
secrets_from?: string | null;
tls?: components["schemas"]["BrokerTls"] | null;
/** TokenSecret */
token?: string | {
secret: string;
} | null;
url: string;
username?: string | null;
};
BrokerTls: {
/** @default null */
ca?: string | null;
/** @default null */
certificate?: string | null;
/**
* Secret
* @default null
*/
key?: string | {
secret: string;
} | null;
};
BrokerView: {
kind: components["schemas"]["BrokerKind"];
labels?: components["schemas"]["BTreeMap"];
namespaces?: string[];
/** Secret */
password?: string | {
secret: string;
} | null;
sasl?: components["schemas"]["SaslMechanism"] | null;
secrets_from?: string | null;
tls?: components["schemas"]["BrokerTls"] | null;
/** TokenSecret */
token?: string | {
secret: string;
} | null;
url: string;
username?: string | null;
name: string;
};
/**
* @example {
*       "weekdays": [
*         "mon-fri"
*       ],
*       "except_dates": [
*         "12-25"
*       ]
*     }
*/
CalendarSpec: {
/** @default [] */
dates?: string[];
/** @default [] */
except_dates?: string[];
/** @default [] */
hours?: string[];
/** @default {} */
labels?: {
[key: string]: string;
};
/** @default null */
time_zone?: string | null;
/** @default {} */
titles?: {
[key: string]: string;
};
/** @default [] */
weekdays?: string[];
/** @default [] */
windows?: components["schemas"]["TimeWindow"][];
};
CalendarView: {
/** @default [] */
dates?: string[];
/** @default [] */
except_dates?: string[];
/** @default [] */
hours?: string[];
/** @default {} */
labels?: {
[key: string]: string;
};
/** @default null */
time_zone?: string | null;
/** @default {} */
titles?: {
[key: string]: string;
};
/** @default [] */
weekdays?: string[];
/** @default [] */
windows?: components["schemas"]["TimeWindow"][];
name: string;
updated_at: components["schemas"]["Timestamp"];
/** Format: int64 */
version: number;
};
CalendarWritten: {
change: components["schemas"]["Change"];
name: string;
warnings?: components["schemas"]["Warning"][];
};
CalledBy: {
run: components["schemas"]["RunId"];
step: string;
};
CatchUp: {
/** @default 10s */
grace?: components["schemas"]["Millis"];
/** @default fire_once */
policy?: components["schemas"]["CatchUpPolicy"];
window?: components["schemas"]["Millis"];
};
/** @enum {string} */
CatchUpPolicy: "fire_once" | "fire_all" | "skip";
/** @enum {string} */
Change: "created" | "updated" | "unchanged" | "paused" | "resumed" | "deleted";
ClaimRequest: {
/** Format: int32 */
ahead?: number;
busy?: string | null;
/** Format: int64 */
capacity?: number | null;
claim_id?: string | null;
completions?: components["schemas"]["CompleteRun"][];
confirm?: boolean;
durable?: boolean;
grace?: components["schemas"]["Millis"] | null;
handlers?: string | null;
heartbeats?: components["schemas"]["BeatRun"][];
labels?: components["schemas"]["BTreeMap"];
lease?: components["schemas"]["Millis"];
/** Format: int32 */
max?: number;
queues: string[];
version?: string | null;
wait?: components["schemas"]["Millis"];
worker: string;
zone?: string | null;
};
Claimed: {
beat_within: components["schemas"]["Millis"];
cancelled?: components["schemas"]["Held"][];
cluster_tag?: string | null;
completions?: components["schemas"]["CompletedRun"][];
heartbeats?: components["schemas"]["BeatenRun"][];
order?: components["schemas"]["WorkerOrder"];
refused?: components["schemas"]["RefusedQueue"][];
runs: components["schemas"]["ClaimedRun"][];
timeouts?: components["schemas"]["Millis"][];
};
ClaimedJournal: {
announce?: boolean;
/** Format: int64 */
attempts_left: number;
first_run?: components["schemas"]["RunId"] | null;
/** Format: int64 */
rows: number;
seed: string;
};
ClaimedRun: {
app?: string | null;
/** Format: int64 */
attempt: number;
checkpoint?: components["schemas"]["Json"] | null;
confirmed?: boolean;
event?: components["schemas"]["CloudEvent"] | null;
expires_in: components["schemas"]["Millis"];
journal?: components["schemas"]["ClaimedJournal"] | null;
labels?: components["schemas"]["BTreeMap"];
last_attempt?: boolean;
may_outlast?: boolean;
occurrence: components["schemas"]["OccurrenceId"];
part?: components["schemas"]["Part"] | null;
payload?: components["schemas"]["Json"] | null;
queue: string;
run: components["schemas"]["RunId"];
scheduled_at: components["schemas"]["Timestamp"];
task: string;
times_out_in?: components["schemas"]["Millis"] | null;
token: components["schemas"]["Token"];
traceparent?: string | null;
tracestate?: string | null;
workflow?: components["schemas"]["StepContext"] | null;
};
/** @enum {string} */
ClientAuth: "basic" | "post";
ClientCredentials: {
client_auth?: components["schemas"]["ClientAuth"];
client_id: string;
/** ClientSecret */
client_secret: string | {
secret: string;
};
params?: {
[key: string]: string;
};
scope?: string | null;
token_url: string;
};
CloudEvent: {
data?: components["schemas"]["Json"];
data_base64?: string;
datacontenttype?: string;
id: string;
source: string;
/** @example 1.0 */
specversion: string;
subject?: string;
time?: string;
type: string;
} & {
[key: string]: unknown;
};
CloudEventPage: {
inbox: components["schemas"]["InboxView"];
items: components["schemas"]["CloudEvent"][];
/** Format: int64 */
next: number;
next_page_token?: string | null;
};
ClusterView: {
/** Format: int64 */
applied: number;
cluster_id: string;
held?: boolean;
insecure?: boolean;
leader?: components["schemas"]["NodeId"] | null;
leaderless_since?: components["schemas"]["Timestamp"] | null;
level: components["schemas"]["Level"];
/** Format: int64 */
live_runs: number;
membership_pending?: boolean;
node: components["schemas"]["NodeId"];
nodes: components["schemas"]["NodeView"][];
preferred_zone?: string | null;
removed?: boolean;
stands_until?: components["schemas"]["Timestamp"] | null;
/** Format: int64 */
tasks: number;
/** Format: int64 */
term: number;
tzdb: string;
version: string;
warnings?: components["schemas"]["Warning"][];
};
CompleteRequest: {
runs: components["schemas"]["CompleteRun"][];
worker: string;
};
CompleteRun: {
error?: string | null;
failure?: components["schemas"]["FailureKind"] | null;
outlasts?: boolean;
output?: components["schemas"]["Json"] | null;
output_tail?: string | null;
progress?: components["schemas"]["Ratio"] | null;
progress_data?: components["schemas"]["Json"] | null;
result: components["schemas"]["WorkResult"];
retry?: components["schemas"]["RetryAsked"] | null;
run: components["schemas"]["RunId"];
stack?: string | null;
throttled?: boolean;
token: components["schemas"]["Token"];
unhandled?: boolean;
unreadable?: boolean;
delay?: components["schemas"]["RetryAsked"] | null;
};
Completed: {
runs: components["schemas"]["CompletedRun"][];
};
CompletedRun: {
code?: string | null;
detail?: string | null;
run: components["schemas"]["RunId"];
state?: string | null;
/** Format: int64 */
status: number;
/** Format: int64 */
untaken_messages?: number | null;
};
Concurrency: {
key: string;
/** Format: int64 */
limit: number;
ordered?: boolean;
};
CreateToken: {
expires_in?: components["schemas"]["Millis"] | null;
grants: components["schemas"]["Grant"][];
name: string;
};
DeadAnswer: {
more: boolean;
runs: components["schemas"]["DeadRun"][];
};
DeadRequest: {
/** @default false */
dry_run?: boolean;
/**
* Format: int32
* @default 100
*/
max?: number;
/** @default null */
payload?: components["schemas"]["Json"] | null;
/** @default null */
runs?: components["schemas"]["RunId"][] | null;
/** @default null */
task?: string | null;
};
DeadRun: {
code?: string | null;
detail?: string | null;
replayed_as?: components["schemas"]["RunId"] | null;
run: components["schemas"]["RunId"];
};
Debounce: {
key?: string | null;
max_wait?: components["schemas"]["Millis"] | null;
shared?: boolean;
wait: components["schemas"]["Millis"];
};
Dedup: {
key: string;
mode?: components["schemas"]["DedupMode"];
ttl: components["schemas"]["Millis"];
};
/** @enum {string} */
DedupMode: "reject" | "replace" | "extend";
DeleteTasks: {
cancel_runs?: boolean;
tasks: components["schemas"]["SelectedTask"][];
};
DeletedTasks: {
items: components["schemas"]["BatchLine"][];
};
/** @enum {string} */
Delivery: "at_least_once" | "at_most_once";
DigestView: {
digest: string;
/** Format: int64 */
index: number;
};
/** @enum {string} */
Dst: "vixie" | "skip" | "twice";
Dump: {
cluster_id: string;
created_at: components["schemas"]["Timestamp"];
/** Format: int64 */
estimated_rows: number;
id: string;
/** Format: int64 */
index: number;
/** Format: int64 */
level: number;
/** Format: int64 */
tasks: number;
};
Durable: {
calls?: string[];
};
EndedRun: {
/** Format: int64 */
attempts: number;
error?: string | null;
finished_at?: components["schemas"]["Timestamp"] | null;
occurrence: components["schemas"]["OccurrenceId"];
output?: components["schemas"]["Json"] | null;
payload?: components["schemas"]["Json"] | null;
run: components["schemas"]["RunId"];
scheduled_at: components["schemas"]["Timestamp"];
state: components["schemas"]["RunState"];
/** Format: int32 */
status?: number | null;
task: string;
};
EraseRequest: {
dry_run?: boolean;
page_token?: string | null;
run_labels: components["schemas"]["BTreeMap"];
};
ErasedRuns: {
/** Format: int64 */
erased: number;
next_page_token?: string | null;
remaining: components["schemas"]["RemainingRun"][];
};
EventFilter: {
if?: string | null;
source?: string | null;
type: string;
};
/** @enum {string} */
EventFormat: "payload" | "cloudevents";
/** @example 1234-0 */
EventId: string;
EventMatch: {
detail?: string | null;
due_at?: components["schemas"]["Timestamp"] | null;
reason?: components["schemas"]["Reason"] | null;
run?: components["schemas"]["RunId"] | null;
run_state?: components["schemas"]["RunState"] | null;
state?: components["schemas"]["MatchState"] | null;
task: string;
};
EventResult: {
code?: string | null;
detail?: string | null;
duplicate: boolean;
field?: string | null;
id?: string | null;
/** Format: int64 */
matched: number;
};
EventResults: {
results: components["schemas"]["EventResult"][];
};
EventWait: {
key?: string | null;
match?: string | null;
type: string;
};
ExecLimits: {
/** @default null */
cpu?: components["schemas"]["Millis"] | null;
/**
* Format: int64
* @default null
*/
files?: number | null;
/**
* Format: int64
* @default null
*/
memory_mib?: number | null;
/**
* Format: int64
* @default null
*/
processes?: number | null;
};
/**
* @example {
*       "argv": [
*         "/usr/bin/true"
*       ]
*     }
*/
ExecTarget: {
argv: string[];
capture?: boolean;
capture_text?: boolean;
cwd?: string | null;
env?: {
[key: string]: string | {
secret: string;
};
};
labels?: components["schemas"]["BTreeMap"];
limits?: components["schemas"]["ExecLimits"];
retry?: number[] | null;
shell?: boolean;
success?: number[];
templates?: boolean;
umask?: string | null;
user?: string | null;
vars?: {
[key: string]: string;
};
};
/** @enum {string} */
FailureKind: "error" | "refused" | "unknown" | "stopped";
FailureRate: {
ratio: components["schemas"]["Ratio"];
/** Format: int64 */
runs?: number;
};
Finding: {
code: string;
field?: string | null;
message: string;
kind: string;
name: string;
};
FinishSignIn: {
/** @default null */
code?: string | null;
/** @default null */
error?: string | null;
/** @default null */
error_description?: string | null;
/** @default null */
iss?: string | null;
/** @default  */
state?: string;
};
ForEach: {
items: components["schemas"]["Json"];
/** Format: int64 */
max_failures?: number;
/** Format: int64 */
parallel?: number | null;
};
Forecast: {
incomplete: boolean;
items: components["schemas"]["ForecastItem"][];
minutes: components["schemas"]["ForecastMinute"][];
/** Format: int64 */
total: number;
until: components["schemas"]["Timestamp"];
};
ForecastItem: {
due_at: components["schemas"]["Timestamp"];
scheduled_at: components["schemas"]["Timestamp"];
task: string;
};
ForecastMinute: {
/** Format: int64 */
count: number;
minute: components["schemas"]["Timestamp"];
};
GivenUp: {
at: components["schemas"]["Timestamp"];
/** Format: int64 */
count: number;
error: string;
};
Grant: {
namespace?: string | null;
queues?: string[];
role: string;
};
HandlerTarget: {
labels?: components["schemas"]["BTreeMap"];
name: string;
};
Held: {
run: components["schemas"]["RunId"];
token: components["schemas"]["Token"];
};
/** @enum {string} */
HmacAlgorithm: "sha1" | "sha256" | "sha512";
/** @enum {string} */
Holding: "ok" | "cancel" | "lost" | "refused";
HookHmac: {
algorithm?: components["schemas"]["HmacAlgorithm"];
header: string;
prefix?: string | null;
signed?: string | null;
timestamp_header?: string | null;
};
HookSpec: {
hmac?: components["schemas"]["HookHmac"] | null;
id_header?: string | null;
labels?: components["schemas"]["BTreeMap"];
scheme?: components["schemas"]["SignatureScheme"];
secret: string;
type: string;
};
HookView: {
hmac?: components["schemas"]["HookHmac"] | null;
id_header?: string | null;
labels?: components["schemas"]["BTreeMap"];
scheme?: components["schemas"]["SignatureScheme"];
secret: string;
type: string;
/** Format: int64 */
accepted?: number;
/** Format: int64 */
duplicates?: number;
name: string;
refusals?: components["schemas"]["RejectedMessage"][];
/** Format: int64 */
refused?: number;
};
/** @enum {string} */
HttpMethod: "POST" | "GET" | "PUT" | "PATCH" | "DELETE";
HttpTarget: {
body?: components["schemas"]["BodyFormat"];
capture?: boolean;
capture_text?: boolean;
follow_redirects?: boolean;
format?: components["schemas"]["EventFormat"];
headers?: {
[key: string]: string | {
secret: string;
};
};
method?: components["schemas"]["HttpMethod"];
oauth2?: components["schemas"]["ClientCredentials"] | null;
reach_denied?: boolean;
/** Secret */
signing_secret?: string | {
secret: string;
} | null;
templates?: boolean;
url: string;
};
InboxView: {
/** Format: int64 */
backlog: number;
/** Format: int64 */
dropped: number;
/** Format: int64 */
pending: number;
/** Format: int64 */
stored: number;
/** Format: int64 */
unfired?: number;
};
JobLine: {
job: components["schemas"]["Triggered"];
/** Format: int64 */
line: number;
/** Format: int64 */
status: number;
} | {
error: components["schemas"]["Problem"];
/** Format: int64 */
line: number;
/** Format: int64 */
status: number;
};
Join: ("all" | "strict" | "always" | "first") | number;
Json: unknown;
KeptMessageView: {
at: components["schemas"]["Timestamp"];
body?: string | null;
body_base64?: string | null;
code: string;
content_type?: string | null;
detail: string;
headers: {
[key: string]: string;
};
id: string;
topic: string;
truncated?: boolean;
};
/** @enum {string} */
Kind: "fired" | "skipped" | "missed" | "paused" | "deduplicated";
LedgerLineView: {
backfill?: boolean;
/** Format: int64 */
count: number;
detail?: string | null;
event?: components["schemas"]["CloudEvent"] | null;
kind: components["schemas"]["Kind"];
last: components["schemas"]["Timestamp"];
occurrence_id?: components["schemas"]["OccurrenceId"] | null;
origin: components["schemas"]["OriginView"];
reason?: components["schemas"]["Reason"] | null;
run?: components["schemas"]["RunId"] | null;
run_state?: components["schemas"]["RunState"] | null;
scheduled_at: components["schemas"]["Timestamp"];
/** Format: int64 */
version?: number | null;
};
LedgerView: {
decided_until?: components["schemas"]["Timestamp"] | null;
folded: components["schemas"]["Tally"];
items: components["schemas"]["LedgerLineView"][];
next_page_token?: string | null;
tally: components["schemas"]["Tally"];
task_id: components["schemas"]["TaskId"];
};
LeftOut: {
/** Format: int64 */
count: number;
workers: components["schemas"]["AbsentWorker"][];
};
/** Format: int64 */
Level: number;
LoadSample: {
at: components["schemas"]["Timestamp"];
/** Format: int64 */
decisions: number;
/** Format: int64 */
requests: number;
/** Format: int64 */
webhooks: number;
};
LogLine: {
error?: boolean;
/** Format: int64 */
number: number;
text: string;
};
LogsAppended: {
runs: components["schemas"]["AppendedLines"][];
};
MachineReport: {
any_task?: boolean;
instance: string;
/** Format: int64 */
more_tasks?: number;
place?: string | null;
queues: string[];
/** Format: int64 */
running?: number;
signs_off?: boolean;
tasks?: string[];
};
MachineRun: {
run: components["schemas"]["RunId"];
started_at: components["schemas"]["Timestamp"];
state: components["schemas"]["RunState"];
task: string;
};
MachineStatus: {
duplicate?: boolean;
order: components["schemas"]["WorkerOrder"];
replaced?: boolean;
taken?: boolean;
};
MachineView: {
any_task: boolean;
duplicate: boolean;
last_runs: components["schemas"]["MachineRun"][];
/** Format: int64 */
more_tasks: number;
/** Format: int64 */
running: number;
signed_off_at?: components["schemas"]["Timestamp"] | null;
tasks: string[];
};
MatchSelection: {
/** @default false */
force?: boolean;
/** @default null */
id?: string | null;
/** @default null */
page_token?: string | null;
/** @default null */
reason?: components["schemas"]["Reason"] | null;
/** @default null */
state?: components["schemas"]["MatchState"] | null;
};
/** @enum {string} */
MatchState: "delayed" | "waiting" | "unfired";
MatchView: {
accepted_at: components["schemas"]["Timestamp"];
detail?: string | null;
due_at?: components["schemas"]["Timestamp"] | null;
event: components["schemas"]["CloudEvent"];
expires_at?: components["schemas"]["Timestamp"] | null;
reason?: components["schemas"]["Reason"] | null;
state: components["schemas"]["MatchState"];
};
MessageSelection: {
/** @default null */
id?: string | null;
/** @default null */
page_token?: string | null;
};
/** @example 60s */
Millis: string;
/** @enum {string} */
NamespaceState: "active" | "deleting";
NamespaceView: {
contents?: {
[key: string]: number;
};
created_at?: components["schemas"]["Timestamp"] | null;
/** Format: int64 */
dead_letter_bytes?: number;
/** Format: int64 */
dead_letters?: number;
/** Format: int64 */
dead_letters_evicted?: number;
/** Format: int64 */
dead_letters_expired?: number;
/** Format: int64 */
delayed_runs?: number;
/** Format: int64 */
idempotency_keys: number;
/** Format: int64 */
live_runs: number;
/** Format: int64 */
long_idempotency_keys?: number;
name: string;
networks?: components["schemas"]["NetworkRules"] | null;
quota?: components["schemas"]["Quota"] | null;
state: components["schemas"]["NamespaceState"];
/** Format: int64 */
tasks: number;
};
Namespaces: {
items: components["schemas"]["NamespaceView"][];
};
NetworkRules: {
/** @default [] */
allow?: string[];
/** @default [] */
deny?: string[];
/** @default null */
proxy?: string | null;
};
NextView: {
due_at: components["schemas"]["Timestamp"];
scheduled_at: components["schemas"]["Timestamp"];
};
/**
* Format: int64
* @example 1
*/
NodeId: number;
NodeLoad: {
/** Format: double */
clock_skew_ms?: number | null;
/** Format: int64 */
disk_free_bytes: number;
disk_full: boolean;
/** Format: int64 */
disk_total_bytes: number;
error?: string | null;
/** Format: int64 */
lag?: number | null;
node: components["schemas"]["NodeId"];
samples: components["schemas"]["LoadSample"][];
};
NodeView: {
answers?: boolean | null;
api: string;
asks_callers?: boolean | null;
/** Format: double */
clock_skew_ms?: number | null;
connect_error?: string | null;
distrust?: string | null;
id: components["schemas"]["NodeId"];
/** Format: int64 */
lag?: number | null;
peer: string;
role: components["schemas"]["Role"];
/** Format: int64 */
shards: number;
stalled?: boolean;
up: boolean;
zone?: string | null;
};
/** @example t81923-1763697600000 */
OccurrenceId: string;
/** @enum {string} */
OnFinish: "keep" | "delete";
/** @enum {string} */
OriginView: "schedule" | "manual" | "event";
Outage: {
from: components["schemas"]["Timestamp"];
until: components["schemas"]["Timestamp"];
};
/** @enum {string} */
Overlap: "allow" | "skip" | "buffer_one" | "buffer_all" | "cancel_other";
Page_AlertRuleView: {
items: components["schemas"]["AlertRuleView"][];
next_page_token?: string | null;
};
Page_ApprovalView: {
items: components["schemas"]["ApprovalView"][];
next_page_token?: string | null;
};
Page_BackfillView: {
items: components["schemas"]["BackfillView"][];
next_page_token?: string | null;
};
Page_BrokerView: {
items: components["schemas"]["BrokerView"][];
next_page_token?: string | null;
};
Page_CalendarView: {
items: components["schemas"]["CalendarView"][];
next_page_token?: string | null;
};
Page_EventMatch: {
items: components["schemas"]["EventMatch"][];
next_page_token?: string | null;
};
Page_Finding: {
items: components["schemas"]["Finding"][];
next_page_token?: string | null;
};
Page_HookView: {
items: components["schemas"]["HookView"][];
next_page_token?: string | null;
};
Page_KeptMessageView: {
items: components["schemas"]["KeptMessageView"][];
next_page_token?: string | null;
};
Page_MatchView: {
items: components["schemas"]["MatchView"][];
next_page_token?: string | null;
};
Page_NodeLoad: {
items: components["schemas"]["NodeLoad"][];
next_page_token?: string | null;
};
Page_Outage: {
items: components["schemas"]["Outage"][];
next_page_token?: string | null;
};
Page_PauseView: {
items: components["schemas"]["PauseView"][];
next_page_token?: string | null;
};
Page_PluginView: {
items: components["schemas"]["PluginView"][];
next_page_token?: string | null;
};
Page_QueueView: {
items: components["schemas"]["QueueView"][];
next_page_token?: string | null;
};
Page_RoleView: {
items: components["schemas"]["RoleView"][];
next_page_token?: string | null;
};
Page_RunCounts: {
items: components["schemas"]["RunCounts"][];
next_page_token?: string | null;
};
Page_RunView: {
items: components["schemas"]["RunView"][];
next_page_token?: string | null;
};
Page_SecretView: {
items: components["schemas"]["SecretView"][];
next_page_token?: string | null;
};
Page_SignInProvider: {
items: components["schemas"]["SignInProvider"][];
next_page_token?: string | null;
};
Page_SourceView: {
items: components["schemas"]["SourceView"][];
next_page_token?: string | null;
};
Page_StepView: {
items: components["schemas"]["StepView"][];
next_page_token?: string | null;
};
Page_TaskStorage: {
items: components["schemas"]["TaskStorage"][];
next_page_token?: string | null;
};
Page_TaskView: {
items: components["schemas"]["TaskView"][];
next_page_token?: string | null;
};
Page_TokenView: {
items: components["schemas"]["TokenView"][];
next_page_token?: string | null;
};
Page_VersionInfo: {
items: components["schemas"]["VersionInfo"][];
next_page_token?: string | null;
};
Page_WorkerView: {
items: components["schemas"]["WorkerView"][];
next_page_token?: string | null;
};
ParentRun: {
run: components["schemas"]["RunId"];
task: string;
};
Part: {
/** Format: int64 */
index: number;
of: components["schemas"]["RunId"];
/** Format: int64 */
total: number;
};
PartsView: {
/** Format: int64 */
failed: number;
/** Format: int64 */
needed: number;
/** Format: int64 */
succeeded: number;
/** Format: int64 */
total: number;
};
PauseView: {
paused_at: components["schemas"]["Timestamp"];
paused_by?: string | null;
reason?: string | null;
resumed_at?: components["schemas"]["Timestamp"] | null;
resumed_by?: string | null;
};
PlannedStep: {
action: string;
/** Format: int64 */
items?: number | null;
step: string;
why?: string;
};
PluginLimits: {
/**
* Format: int64
* @default 1000000000000
*/
fuel?: number;
/**
* Format: int64
* @default 64
*/
memory_mib?: number;
/** @default 10s */
timeout?: components["schemas"]["Millis"];
};
PluginSpec: {
hooks?: components["schemas"]["Trigger"][];
limits?: components["schemas"]["PluginLimits"];
module: string;
version: string;
};
PluginTarget: {
labels?: components["schemas"]["BTreeMap"];
name: string;
version?: string | null;
};
PluginVersionView: {
/** Format: int64 */
bytes: number;
hooks: components["schemas"]["Trigger"][];
installed_at: components["schemas"]["Timestamp"];
limits: components["schemas"]["PluginLimits"];
sha256: string;
version: string;
};
PluginView: {
name: string;
versions: components["schemas"]["PluginVersionView"][];
};
Preview: {
items: components["schemas"]["NextView"][];
schedules?: string[];
};
PriorityRequest: {
/** Format: int32 */
priority: number;
};
Problem: {
code: string;
detail: string;
field?: string | null;
retryable: boolean;
/** Format: int64 */
status: number;
title: string;
type: string;
} & {
[key: string]: unknown;
};
PublishTarget: {
broker: string;
exchange?: string | null;
format?: components["schemas"]["EventFormat"];
templates?: boolean;
topic: string;
};
PurgeRunsRequest: {
/** @default null */
older_than?: components["schemas"]["Millis"] | null;
};
PurgedRuns: {
/** Format: int64 */
left: number;
more: boolean;
/** Format: int64 */
removed: number;
};
PutNamespace: {
/** @default null */
networks?: components["schemas"]["NetworkRules"] | null;
/** @default null */
quota?: components["schemas"]["Quota"] | null;
};
PutRole: {
more_rights?: components["schemas"]["Right"][];
rights: components["schemas"]["Right"][];
tokens_expire_with_maker?: boolean | null;
};
PutSecret: {
hosts?: string[] | null;
keep_old?: components["schemas"]["Millis"] | null;
value: string;
};
QueueSettings: {
/**
* Format: int64
* @default null
*/
concurrency?: number | null;
/** @default null */
lost_after?: components["schemas"]["Millis"] | null;
/** @default false */
paused?: boolean;
/** @default null */
rate?: components["schemas"]["Rate"] | null;
/** @default null */
retention?: components["schemas"]["Millis"] | null;
/** @default false */
strict_priority?: boolean;
/** @default null */
weak_after?: components["schemas"]["Millis"] | null;
};
QueueTarget: {
fair_key?: string | null;
labels?: components["schemas"]["BTreeMap"];
name: string;
};
QueueView: {
/** Format: int64 */
concurrency?: number | null;
created_at: components["schemas"]["Timestamp"];
/** Format: int64 */
demand?: number;
/** Format: int64 */
leased: number;
lost_after?: components["schemas"]["Millis"] | null;
name: string;
oldest_waiting?: components["schemas"]["Timestamp"] | null;
paused: boolean;
rate?: components["schemas"]["Rate"] | null;
retention?: components["schemas"]["Millis"] | null;
set?: string | null;
strict_priority?: boolean;
/** Format: int64 */
waiting: number;
weak_after?: components["schemas"]["Millis"] | null;
};
Quota: {
/**
* Format: int64
* @default null
*/
dead_letter_bytes?: number | null;
/**
* Format: int64
* @default null
*/
dead_letters?: number | null;
/**
* Format: int64
* @default null
*/
delayed_runs?: number | null;
/** @default null */
event_window?: components["schemas"]["Millis"] | null;
/**
* Format: int64
* @default null
*/
events?: number | null;
/**
* Format: int64
* @default null
*/
live_runs?: number | null;
/**
* Format: int64
* @default null
*/
long_idempotency_keys?: number | null;
/**
* Format: int64
* @default null
*/
payload_bytes?: number | null;
/**
* Format: int64
* @default null
*/
pending_events?: number | null;
/**
* Format: int64
* @default null
*/
requests_per_second?: number | null;
/**
* Format: int64
* @default null
*/
tasks?: number | null;
/**
* Format: int64
* @default null
*/
webhooks_in_flight?: number | null;
};
/** @example 1000/s */
Rate: string;
RateLimit: {
key: string;
rate: components["schemas"]["Rate"];
};
/** @example 0.2 */
Ratio: number;
/** @enum {string} */
Reason: "overlap" | "buffer_full" | "beyond_window" | "policy_skip" | "coalesced" | "paused" | "deduplicated" | "not_started" | "replaced" | "calendar" | "debounced" | "withdrawn" | "filter_error" | "chain_too_deep" | "rejected";
RecentRun: {
id: components["schemas"]["RunId"];
scheduled_at: components["schemas"]["Timestamp"];
state: components["schemas"]["RunState"];
};
RefusedQueue: {
code: string;
detail: string;
queue: string;
};
RejectRequest: {
/** @default  */
reason?: string;
};
RejectedMessage: {
at: components["schemas"]["Timestamp"];
code: string;
detail: string;
id: string;
};
/** @enum {string} */
RemainingReason: "live" | "unsettled";
RemainingRun: {
reason: components["schemas"]["RemainingReason"];
run: components["schemas"]["RunId"];
};
/** @enum {string} */
Removed: "keep" | "pause" | "prune";
Repeat: {
every: components["schemas"]["Millis"];
fail_unless?: string | null;
/** Format: int64 */
max: number;
until: string;
while_status?: number[];
};
RescheduleRequest: {
/** @default null */
at?: components["schemas"]["Timestamp"] | null;
/** @default null */
delay?: components["schemas"]["Millis"] | null;
};
ResultsView: {
/** Format: int64 */
consecutive_failures: number;
/** Format: int64 */
deduplicated_jobs?: number;
last_finished_at?: components["schemas"]["Timestamp"] | null;
last_result?: components["schemas"]["RunState"] | null;
last_run?: components["schemas"]["RunId"] | null;
last_success?: components["schemas"]["Timestamp"] | null;
needed_for?: string | null;
recent_runs?: components["schemas"]["RecentRun"][];
schedules?: string[];
};
/** @enum {string} */
ResumeAction: "undo" | "expire" | "miss" | "repeat" | "fire" | "start" | "continue";
ResumeItem: {
action: components["schemas"]["ResumeAction"];
/** Format: int64 */
count: number;
detail: string;
first: components["schemas"]["Timestamp"];
namespace: string;
run?: components["schemas"]["RunId"] | null;
task: string;
};
ResumePreview: {
held: boolean;
items: components["schemas"]["ResumeItem"][];
since?: components["schemas"]["Timestamp"] | null;
/** Format: int64 */
unlisted: number;
/** Format: int64 */
waiting_events: number;
};
Retention: {
/** @default 7d */
age?: components["schemas"]["Millis"];
/**
* Format: int32
* @default 100
*/
runs?: number;
};
Retry: {
/** @default 2 */
factor?: components["schemas"]["Ratio"];
/** @default 1s */
initial?: components["schemas"]["Millis"];
/** @default 0.2 */
jitter?: components["schemas"]["Ratio"];
/** @default 5m */
max?: components["schemas"]["Millis"];
/**
* Format: int32
* @default 4
*/
max_attempts?: number;
};
/** @example 5s */
RetryAsked: string;
RetryFrom: ("failed" | "undo") | string[];
RetryPlan: {
refusal?: string | null;
steps: components["schemas"]["PlannedStep"][];
warnings?: components["schemas"]["Warning"][];
};
RetryRequest: {
/** @default false */
force?: boolean;
/** @default null */
from?: components["schemas"]["RetryFrom"] | null;
/** @default [] */
keep?: string[];
/** @default null */
payload?: components["schemas"]["Json"] | null;
/** @default false */
resend?: boolean;
/** @default null */
version?: components["schemas"]["RetryVersion"] | null;
};
/** @enum {string} */
RetryVersion: "same" | "latest";
/** @enum {string} */
Right: "read" | "write" | "run" | "exec" | "work" | "operate" | "observe" | "namespaces" | "cluster" | "access" | "audit" | "reach" | "capture" | "plugins";
/** @enum {string} */
Role: "leader" | "follower" | "learner";
RoleView: {
built_in: boolean;
more_rights?: components["schemas"]["Right"][];
name: string;
rights: components["schemas"]["Right"][];
tokens_expire_with_maker?: boolean;
};
RollbackRequest: {
/** Format: int64 */
version: number;
};
RunCounts: {
/** Format: int64 */
cancelled: number;
/** Format: int64 */
failed: number;
/** Format: int64 */
max_lateness_ms: number;
minute: components["schemas"]["Timestamp"];
/** Format: int64 */
missed: number;
/** Format: int64 */
succeeded: number;
/** Format: int64 */
timed_out: number;
};
RunEvent: {
at: components["schemas"]["Timestamp"];
/** Format: int64 */
attempt: number;
id: components["schemas"]["EventId"];
run: components["schemas"]["RunId"];
state: components["schemas"]["RunState"];
task: string;
workflow_run?: components["schemas"]["RunId"] | null;
};
RunEventPage: {
items: components["schemas"]["RunEvent"][];
next: components["schemas"]["EventId"];
};
/** @example r91234 */
RunId: string;
RunLines: {
lines: components["schemas"]["LogLine"][];
run: components["schemas"]["RunId"];
token: components["schemas"]["Token"];
};
RunLog: {
/** Format: int64 */
attempt: number;
ended: boolean;
items: components["schemas"]["LogLine"][];
/** Format: int64 */
next: number;
node: components["schemas"]["NodeId"];
unreachable?: components["schemas"]["NodeId"][];
};
RunSelection: {
/** @default false */
all?: boolean;
/** @default null */
delayed?: boolean | null;
/** @default false */
dry_run?: boolean;
labels?: components["schemas"]["BTreeMap"];
/**
* Format: int32
* @default null
*/
max?: number | null;
/** @default null */
page_token?: string | null;
run_labels?: components["schemas"]["BTreeMap"];
/** @default null */
since?: components["schemas"]["Timestamp"] | null;
/** @default [] */
states?: components["schemas"]["RunState"][];
/** @default null */
task?: string | null;
/** @default null */
until?: components["schemas"]["Timestamp"] | null;
};
/** @enum {string} */
RunState: "pending" | "running" | "retrying" | "succeeded" | "failed" | "cancelled" | "timed_out" | "missed";
RunSteps: {
/** Format: int64 */
after?: number | null;
run: components["schemas"]["RunId"];
steps?: components["schemas"]["StepReport"][];
token: components["schemas"]["Token"];
};
RunStepsResult: {
announce?: boolean;
/** Format: int64 */
attempts_left: number;
cancelled?: boolean;
code?: string | null;
detail?: string | null;
full?: boolean;
/** Format: int64 */
next?: number | null;
run: components["schemas"]["RunId"];
/** Format: int64 */
status: number;
steps: components["schemas"]["StepView"][];
};
RunView: {
/** Format: int64 */
attempt: number;
attempts: components["schemas"]["AttemptRecord"][];
backfill?: boolean;
callback?: components["schemas"]["TaskId"] | null;
called_by?: components["schemas"]["CalledBy"] | null;
cancelled_by?: components["schemas"]["Timestamp"] | null;
caused_by?: components["schemas"]["RunId"] | null;
delayed?: boolean;
due_at: components["schemas"]["Timestamp"];
durable?: boolean;
ending?: components["schemas"]["RunState"] | null;
erased?: boolean;
error?: string | null;
event?: components["schemas"]["CloudEvent"] | null;
/** Format: int64 */
failed_undos?: number;
fencing_token: components["schemas"]["Token"];
finished_at?: components["schemas"]["Timestamp"] | null;
fired_at: components["schemas"]["Timestamp"];
followed_by?: components["schemas"]["RunId"][];
id: components["schemas"]["RunId"];
/** Format: int64 */
in_doubt?: number;
labels?: components["schemas"]["BTreeMap"];
left_out?: components["schemas"]["LeftOut"] | null;
node: components["schemas"]["NodeId"];
occurrence_id: components["schemas"]["OccurrenceId"];
origin: components["schemas"]["OriginView"];
output?: components["schemas"]["Json"] | null;
output_tail?: string | null;
part?: components["schemas"]["Part"] | null;
parts?: components["schemas"]["PartsView"] | null;
paused?: boolean;
payload?: components["schemas"]["Json"] | null;
/** Format: int32 */
priority?: number | null;
progress?: components["schemas"]["Ratio"] | null;
progress_data?: components["schemas"]["Json"] | null;
queue?: string | null;
replaced_by?: components["schemas"]["RunId"] | null;
retried_as?: components["schemas"]["RunId"] | null;
retry_at?: components["schemas"]["Timestamp"] | null;
retry_of?: components["schemas"]["RunId"] | null;
/** Format: int64 */
returns?: number;
scheduled_at: components["schemas"]["Timestamp"];
settled_as_made?: boolean;
stack?: string | null;
starts?: components["schemas"]["AttemptStart"][];
state: components["schemas"]["RunState"];
steps?: components["schemas"]["StepCounts"] | null;
submitted_at?: components["schemas"]["Timestamp"] | null;
task?: string | null;
task_id: components["schemas"]["TaskId"];
undo_owed?: boolean;
unsettled?: components["schemas"]["UnsettledWork"][];
/** Format: int64 */
version: number;
warnings?: components["schemas"]["Warning"][];
webhook_id?: string | null;
work_id?: components["schemas"]["OccurrenceId"] | null;
worker?: string | null;
workflow?: components["schemas"]["StepContext"] | null;
};
/** @enum {string} */
SaslMechanism: "plain" | "scram-sha-256" | "scram-sha-512";
Schedule: {
at: components["schemas"]["Timestamp"];
} | {
delay: components["schemas"]["Millis"];
} | {
every: components["schemas"]["Millis"];
except_in?: null | string | string[];
only_in?: null | string | string[];
shift?: null | components["schemas"]["Shift"];
} | {
/** @example 0 30 2 * * * */
cron: string;
dst?: null | components["schemas"]["Dst"];
except_in?: null | string | string[];
only_in?: null | string | string[];
shift?: null | components["schemas"]["Shift"];
time_zone?: null | string;
} | {
except_in?: null | string | string[];
only_in?: null | string | string[];
/** @example R3/2026-01-31T09:00:00+08:00/P1M */
repeat: string;
shift?: null | components["schemas"]["Shift"];
};
SecretView: {
changed_at: components["schemas"]["Timestamp"];
hosts?: string[];
name: string;
old_until?: components["schemas"]["Timestamp"] | null;
};
SelectedRun: {
code?: string | null;
detail?: string | null;
retried_as?: components["schemas"]["RunId"] | null;
run: components["schemas"]["RunId"];
skipped?: boolean;
};
SelectedRuns: {
next_page_token?: string | null;
runs: components["schemas"]["SelectedRun"][];
};
SelectedTask: {
id: components["schemas"]["TaskId"];
/** Format: int64 */
version?: number | null;
};
Session: {
authentication: boolean;
expires_at?: components["schemas"]["Timestamp"] | null;
name: string;
node: components["schemas"]["NodeId"];
permissions: components["schemas"]["Right"][];
};
SettleRequest: {
/** Format: int64 */
item?: number | null;
made: boolean;
output?: components["schemas"]["Json"] | null;
step?: string | null;
undo?: boolean;
work_id?: string | null;
};
Settled: {
/** Format: int64 */
done: number;
left: {
[key: string]: number;
};
next_page_token?: string | null;
};
ShardMap: {
owners: components["schemas"]["NodeId"][];
};
/** @enum {string} */
Shift: "next" | "previous";
SignInProvider: {
caller_prefix: string;
name: string;
sign_out_url?: string | null;
};
SignInRedirect: {
url: string;
};
Signal: {
/** @default null */
fail_unless?: string | null;
/** @default false */
not_by_starter?: boolean;
/** @default null */
prompt?: string | null;
};
SignalRequest: {
/** @default  */
comment?: string;
/** @default null */
key?: string | null;
/** @default null */
output?: components["schemas"]["Json"] | null;
};
SignalWait: {
name?: string | null;
prompt?: string | null;
};
/** @enum {string} */
SignatureScheme: "standard_webhooks" | "github" | "stripe" | "slack" | "hmac";
Silence: {
for: components["schemas"]["Millis"];
};
SourceGap: {
at: components["schemas"]["Timestamp"];
detail: string;
/** Format: int64 */
messages?: number | null;
};
SourcePartition: {
/** Format: int64 */
id: number;
/** Format: int64 */
lag: number;
/** Format: int64 */
next: number;
};
SourceSeek: {
/**
* Format: int64
* @default null
*/
next?: number | null;
/**
* Format: int64
* @default null
*/
partition?: number | null;
/** @default null */
time?: components["schemas"]["Timestamp"] | null;
/** @default null */
to?: components["schemas"]["SourceStart"] | null;
};
SourceSpec: {
broker: string;
content_type?: string | null;
labels?: components["schemas"]["BTreeMap"];
paused?: boolean;
start?: components["schemas"]["SourceStart"];
stream?: string | null;
topic: string;
type?: string | null;
};
/** @enum {string} */
SourceStart: "earliest" | "latest";
/** @enum {string} */
SourceState: "starting" | "reading" | "failing" | "paused";
SourceView: {
broker: string;
content_type?: string | null;
labels?: components["schemas"]["BTreeMap"];
paused?: boolean;
start?: components["schemas"]["SourceStart"];
stream?: string | null;
topic: string;
type?: string | null;
/** Format: int64 */
accepted: number;
/** Format: int64 */
duplicates: number;
error?: string | null;
failing_since?: components["schemas"]["Timestamp"] | null;
/** Format: int64 */
gap_count?: number;
gaps?: components["schemas"]["SourceGap"][];
/** Format: int64 */
kept?: number;
/** Format: int64 */
lost?: number;
name: string;
node: components["schemas"]["NodeId"];
partitions: components["schemas"]["SourcePartition"][];
/** Format: int64 */
rejected: number;
rejects: components["schemas"]["RejectedMessage"][];
seeks?: components["schemas"]["SourceSeek"][];
state: components["schemas"]["SourceState"];
warning?: string | null;
};
StaleResult: {
input?: components["schemas"]["Json"] | null;
step: string;
};
StartSignIn: {
provider: string;
return_to: string;
};
Step: {
/** @default null */
concurrency?: components["schemas"]["Concurrency"] | null;
/** @default null */
event?: components["schemas"]["EventWait"] | null;
/** @default null */
for_each?: components["schemas"]["ForEach"] | null;
/** @default null */
if?: string | null;
/** @default all */
join?: components["schemas"]["Join"];
/** @default [] */
needs?: string[];
/** @default false */
optional?: boolean;
/**
* Format: int32
* @default null
*/
priority?: number | null;
/** @default null */
rate_limit?: components["schemas"]["RateLimit"] | null;
/** @default null */
repeat?: components["schemas"]["Repeat"] | null;
/** @default false */
repeatable?: boolean;
/** @default null */
retry?: components["schemas"]["Retry"] | null;
/** @default null */
signal?: components["schemas"]["Signal"] | null;
/** @default null */
sleep?: components["schemas"]["Millis"] | null;
/** @default null */
sleep_until?: string | null;
/** @default null */
target?: components["schemas"]["Target"] | null;
/** @default null */
task?: string | null;
/** @default null */
timeout?: components["schemas"]["Millis"] | null;
/** @default null */
undo?: components["schemas"]["Undo"] | null;
/** @default null */
with?: components["schemas"]["Json"] | null;
};
StepContext: {
/** Format: int64 */
item?: number | null;
run: components["schemas"]["RunId"];
step: string;
task: string;
undo?: boolean;
};
StepCounts: {
/** Format: int64 */
blocked?: number;
/** Format: int64 */
cancelled?: number;
/** Format: int64 */
failed?: number;
/** Format: int64 */
running?: number;
/** Format: int64 */
skipped?: number;
/** Format: int64 */
succeeded?: number;
/** Format: int64 */
total: number;
/** Format: int64 */
waiting?: number;
};
StepDefaults: {
/** @default null */
concurrency?: components["schemas"]["Concurrency"] | null;
/**
* Format: int32
* @default null
*/
priority?: number | null;
/** @default null */
rate_limit?: components["schemas"]["RateLimit"] | null;
/** @default null */
retry?: components["schemas"]["Retry"] | null;
/** @default null */
timeout?: components["schemas"]["Millis"] | null;
};
StepReport: {
doubt?: string | null;
error?: string | null;
key: string;
output?: components["schemas"]["Json"] | null;
payload?: components["schemas"]["Json"] | null;
signal?: components["schemas"]["SignalWait"] | null;
sleep?: components["schemas"]["Millis"] | null;
step: string;
task?: string | null;
timeout?: components["schemas"]["Millis"] | null;
took?: components["schemas"]["Millis"] | null;
};
/** @enum {string} */
StepState: "waiting" | "running" | "succeeded" | "failed" | "cancelled" | "skipped" | "blocked";
StepView: {
awaits_signal?: boolean;
comment?: string | null;
data?: components["schemas"]["Json"] | null;
fail_unless?: string | null;
finally?: boolean;
finished_at?: components["schemas"]["Timestamp"] | null;
handled?: boolean;
/** Format: int64 */
item?: number | null;
items?: components["schemas"]["StepCounts"] | null;
kept?: boolean;
key?: string | null;
kind?: string | null;
needs?: string[];
optional?: boolean;
outcome_unknown?: boolean;
output?: components["schemas"]["Json"] | null;
prompt?: string | null;
/** Format: int64 */
rounds?: number | null;
run?: components["schemas"]["RunId"] | null;
signalled_by?: string | null;
stale?: boolean;
started_at?: components["schemas"]["Timestamp"] | null;
state: components["schemas"]["StepState"];
step: string;
timed_out?: boolean;
undo?: components["schemas"]["StepView"] | null;
undone_first?: components["schemas"]["StepView"] | null;
until?: components["schemas"]["Timestamp"] | null;
why?: string | null;
work_id?: components["schemas"]["OccurrenceId"] | null;
};
StepsRequest: {
runs: components["schemas"]["RunSteps"][];
worker: string;
};
StepsResponse: {
runs: components["schemas"]["RunStepsResult"][];
};
SyncRequest: {
app?: string | null;
dry_run?: boolean;
force?: boolean;
move_runs?: boolean;
queues?: string[];
removed?: components["schemas"]["Removed"];
tasks: components["schemas"]["AppTask"][];
};
Synced: {
tasks: components["schemas"]["SyncedTask"][];
warnings: components["schemas"]["Warning"][];
};
SyncedTask: {
change?: components["schemas"]["Change"] | null;
name: string;
};
Tally: {
/** Format: int64 */
beyond_window: number;
/** Format: int64 */
buffer_full: number;
/** Format: int64 */
calendar?: number;
/** Format: int64 */
chain_too_deep?: number;
/** Format: int64 */
coalesced: number;
/** Format: int64 */
debounced?: number;
/** Format: int64 */
deduplicated?: number;
/** Format: int64 */
events?: number;
/** Format: int64 */
filter_error?: number;
/** Format: int64 */
fired: number;
/** Format: int64 */
not_started?: number;
/** Format: int64 */
overlap: number;
/** Format: int64 */
paused: number;
/** Format: int64 */
policy_skip: number;
/** Format: int64 */
rejected?: number;
/** Format: int64 */
triggered: number;
/** Format: int64 */
withdrawn?: number;
};
Target: {
http: components["schemas"]["HttpTarget"];
} | {
queue: components["schemas"]["QueueTarget"];
} | {
exec: components["schemas"]["ExecTarget"];
} | {
handler: components["schemas"]["HandlerTarget"];
} | {
workflow: components["schemas"]["Workflow"];
} | {
publish: components["schemas"]["PublishTarget"];
} | {
backup: components["schemas"]["BackupTarget"];
} | {
plugin: components["schemas"]["PluginTarget"];
};
/** @example t81923 */
TaskId: string;
/**
* @example {
*       "schedules": [
*         {
*           "cron": "0 9 * * 1-5",
*           "time_zone": "Europe/Berlin"
*         }
*       ],
*       "target": {
*         "http": {
*           "url": "https://example.com/hook"
*         }
*       },
*       "payload": {
*         "a": 1
*       },
*       "labels": {
*         "team": "night"
*       }
*     }
*/
TaskSpec: {
absent_workers?: components["schemas"]["AbsentWorkers"];
breaker?: components["schemas"]["Breaker"] | null;
broadcast?: components["schemas"]["Broadcast"] | null;
callback?: components["schemas"]["HttpTarget"] | null;
catch_up?: components["schemas"]["CatchUp"];
coalesce?: boolean;
concurrency?: components["schemas"]["Concurrency"] | null;
/** @example 2h */
deadline?: components["schemas"]["Millis"] | null;
dedup?: components["schemas"]["Dedup"] | null;
delivery?: components["schemas"]["Delivery"];
description?: string | null;
durable?: components["schemas"]["Durable"] | null;
/** @example 2099-01-01T00:00:00Z */
end_at?: components["schemas"]["Timestamp"] | null;
/** @example 5m */
jitter?: components["schemas"]["Millis"];
/** Format: int32 */
keep_versions?: number | null;
labels?: {
[key: string]: string;
};
on_end?: string | null;
on_failure?: string | null;
on_finish?: components["schemas"]["OnFinish"];
on_success?: string | null;
overlap?: components["schemas"]["Overlap"];
/** Format: int64 */
pause_on_failure?: number | null;
payload?: components["schemas"]["Json"] | null;
/** Format: int32 */
priority?: number;
rate_limit?: components["schemas"]["RateLimit"] | null;
/** Format: int64 */
remaining?: number | null;
retention?: components["schemas"]["Retention"];
retry?: components["schemas"]["Retry"];
run_labels?: {
[key: string]: string;
};
schedules?: components["schemas"]["Schedule"][];
/** Format: int32 */
shards?: number | null;
/** @example 2026-12-01T09:00:00Z */
start_at?: components["schemas"]["Timestamp"] | null;
/** @example 10m */
start_by?: components["schemas"]["Millis"] | null;
success_ratio?: components["schemas"]["Ratio"] | null;
target: components["schemas"]["Target"];
/** @example 30s */
timeout?: components["schemas"]["Millis"];
triggers?: components["schemas"]["Trigger"][];
};
/** @enum {string} */
TaskStatus: "active" | "paused" | "finished" | "deleted";
TaskStorage: {
/** Format: int64 */
bytes: number;
namespace: string;
task?: string | null;
};
TaskView: {
absent_workers?: components["schemas"]["AbsentWorkers"];
breaker?: components["schemas"]["Breaker"] | null;
broadcast?: components["schemas"]["Broadcast"] | null;
callback?: components["schemas"]["HttpTarget"] | null;
catch_up?: components["schemas"]["CatchUp"];
coalesce?: boolean;
concurrency?: components["schemas"]["Concurrency"] | null;
/** @example 2h */
deadline?: components["schemas"]["Millis"] | null;
dedup?: components["schemas"]["Dedup"] | null;
delivery?: components["schemas"]["Delivery"];
description?: string | null;
durable?: components["schemas"]["Durable"] | null;
/** @example 2099-01-01T00:00:00Z */
end_at?: components["schemas"]["Timestamp"] | null;
/** @example 5m */
jitter?: components["schemas"]["Millis"];
/** Format: int32 */
keep_versions?: number | null;
labels?: {
[key: string]: string;
};
on_end?: string | null;
on_failure?: string | null;
on_finish?: components["schemas"]["OnFinish"];
on_success?: string | null;
overlap?: components["schemas"]["Overlap"];
/** Format: int64 */
pause_on_failure?: number | null;
payload?: components["schemas"]["Json"] | null;
/** Format: int32 */
priority?: number;
rate_limit?: components["schemas"]["RateLimit"] | null;
/** Format: int64 */
remaining?: number | null;
retention?: components["schemas"]["Retention"];
retry?: components["schemas"]["Retry"];
run_labels?: {
[key: string]: string;
};
schedules?: components["schemas"]["Schedule"][];
/** Format: int32 */
shards?: number | null;
/** @example 2026-12-01T09:00:00Z */
start_at?: components["schemas"]["Timestamp"] | null;
/** @example 10m */
start_by?: components["schemas"]["Millis"] | null;
success_ratio?: components["schemas"]["Ratio"] | null;
target: components["schemas"]["Target"];
/** @example 30s */
timeout?: components["schemas"]["Millis"];
triggers?: components["schemas"]["Trigger"][];
created_at: components["schemas"]["Timestamp"];
decided_until?: components["schemas"]["Timestamp"] | null;
id: components["schemas"]["TaskId"];
name: string;
namespace: string;
next?: components["schemas"]["NextView"] | null;
problem?: string | null;
/** Format: int64 */
remaining_fires?: number | null;
state: components["schemas"]["TaskStatus"];
status?: components["schemas"]["ResultsView"] | null;
tally: components["schemas"]["Tally"];
updated_at: components["schemas"]["Timestamp"];
/** Format: int64 */
version: number;
};
TaskWritten: {
change: components["schemas"]["Change"];
fired?: boolean | null;
id: components["schemas"]["TaskId"];
live_runs?: components["schemas"]["RunId"][];
name: string;
namespace: string;
next?: components["schemas"]["NextView"] | null;
state: components["schemas"]["TaskStatus"];
/** Format: int64 */
version: number;
warnings?: components["schemas"]["Warning"][];
};
TimeWindow: {
from: components["schemas"]["Timestamp"];
until: components["schemas"]["Timestamp"];
};
/**
* Format: date-time
* @example 2026-12-01T09:00:00Z
*/
Timestamp: string;
/**
* Format: int64
* @example 91234
*/
Token: number;
TokenCreated: {
created_at: components["schemas"]["Timestamp"];
created_by: string;
expires_at?: components["schemas"]["Timestamp"] | null;
grants: components["schemas"]["Grant"][];
name: string;
used_at?: components["schemas"]["Timestamp"] | null;
secret: string;
};
TokenView: {
created_at: components["schemas"]["Timestamp"];
created_by: string;
expires_at?: components["schemas"]["Timestamp"] | null;
grants: components["schemas"]["Grant"][];
name: string;
used_at?: components["schemas"]["Timestamp"] | null;
};
TransferLeader: {
to: components["schemas"]["NodeId"];
};
Trigger: {
debounce?: components["schemas"]["Debounce"] | null;
delay?: components["schemas"]["Millis"] | null;
event: components["schemas"]["EventFilter"];
unless?: components["schemas"]["EventWait"] | null;
};
TriggerRequest: {
/** @default null */
at?: components["schemas"]["Timestamp"] | null;
/** @default null */
content_key?: string | null;
/** @default null */
delay?: components["schemas"]["Millis"] | null;
/** @default null */
key?: string | null;
labels?: components["schemas"]["BTreeMap"];
/** @default null */
payload?: components["schemas"]["Json"] | null;
/**
* Format: int32
* @default null
*/
priority?: number | null;
/** @default null */
task?: string | null;
};
Triggered: {
deduplicated?: boolean;
due_at?: components["schemas"]["Timestamp"] | null;
error?: string | null;
/** Format: int64 */
kept?: number | null;
occurrence_id: components["schemas"]["OccurrenceId"];
output?: components["schemas"]["Json"] | null;
repeated?: boolean;
run: components["schemas"]["RunId"];
state?: components["schemas"]["RunState"] | null;
warnings?: components["schemas"]["Warning"][];
};
Undo: {
/** @default false */
per_item?: boolean;
/** @default null */
retry?: components["schemas"]["Retry"] | null;
/** @default null */
target?: components["schemas"]["Target"] | null;
/** @default null */
task?: string | null;
/** @default null */
timeout?: components["schemas"]["Millis"] | null;
/** @default null */
with?: components["schemas"]["Json"] | null;
};
UnsettledWork: {
in_doubt?: boolean;
/** Format: int64 */
item?: number | null;
run: components["schemas"]["RunId"];
step: string;
undo?: boolean;
webhook_id?: string | null;
work_id?: components["schemas"]["OccurrenceId"] | null;
};
VersionInfo: {
at: components["schemas"]["Timestamp"];
by?: string | null;
from?: string | null;
reason?: string | null;
/** Format: int64 */
rollback_of?: number | null;
/** Format: int64 */
version: number;
};
VersionView: {
at: components["schemas"]["Timestamp"];
by?: string | null;
from?: string | null;
reason?: string | null;
/** Format: int64 */
rollback_of?: number | null;
/** Format: int64 */
version: number;
absent_workers?: components["schemas"]["AbsentWorkers"];
breaker?: components["schemas"]["Breaker"] | null;
broadcast?: components["schemas"]["Broadcast"] | null;
callback?: components["schemas"]["HttpTarget"] | null;
catch_up?: components["schemas"]["CatchUp"];
coalesce?: boolean;
concurrency?: components["schemas"]["Concurrency"] | null;
/** @example 2h */
deadline?: components["schemas"]["Millis"] | null;
dedup?: components["schemas"]["Dedup"] | null;
delivery?: components["schemas"]["Delivery"];
description?: string | null;
durable?: components["schemas"]["Durable"] | null;
/** @example 2099-01-01T00:00:00Z */
end_at?: components["schemas"]["Timestamp"] | null;
/** @example 5m */
jitter?: components["schemas"]["Millis"];
/** Format: int32 */
keep_versions?: number | null;
labels?: {
[key: string]: string;
};
on_end?: string | null;
on_failure?: string | null;
on_finish?: components["schemas"]["OnFinish"];
on_success?: string | null;
overlap?: components["schemas"]["Overlap"];
/** Format: int64 */
pause_on_failure?: number | null;
payload?: components["schemas"]["Json"] | null;
/** Format: int32 */
priority?: number;
rate_limit?: components["schemas"]["RateLimit"] | null;
/** Format: int64 */
remaining?: number | null;
retention?: components["schemas"]["Retention"];
retry?: components["schemas"]["Retry"];
run_labels?: {
[key: string]: string;
};
schedules?: components["schemas"]["Schedule"][];
/** Format: int32 */
shards?: number | null;
/** @example 2026-12-01T09:00:00Z */
start_at?: components["schemas"]["Timestamp"] | null;
/** @example 10m */
start_by?: components["schemas"]["Millis"] | null;
success_ratio?: components["schemas"]["Ratio"] | null;
target: components["schemas"]["Target"];
/** @example 30s */
timeout?: components["schemas"]["Millis"];
triggers?: components["schemas"]["Trigger"][];
};
Warning: {
code: string;
field?: string | null;
message: string;
};
Whoami: {
expires_at?: components["schemas"]["Timestamp"] | null;
grants: components["schemas"]["Grant"][];
name: string;
};
/** @enum {string} */
Why: "finished" | "running" | "retrying" | "earlier_run" | "queue_paused" | "concurrency_reached" | "rate_reached" | "no_workers" | "in_line" | "paused" | "awaiting_signal" | "breaker_open";
WhyView: {
detail: string;
state: components["schemas"]["RunState"];
until?: components["schemas"]["Timestamp"] | null;
why: components["schemas"]["Why"];
};
/** @enum {string} */
WorkResult: "succeed" | "fail" | "release" | "decline";
/** @enum {string} */
WorkerLife: "alive" | "weak" | "lost";
/** @enum {string} */
WorkerOrder: "work" | "pause" | "drain";
WorkerView: {
busy?: string | null;
/** Format: int64 */
capacity?: number | null;
heard_at: components["schemas"]["Timestamp"];
labels?: components["schemas"]["BTreeMap"];
machine?: components["schemas"]["MachineView"] | null;
name: string;
order?: components["schemas"]["WorkerOrder"];
queues?: string[];
since: components["schemas"]["Timestamp"];
state: components["schemas"]["WorkerLife"];
version?: string | null;
zone?: string | null;
};
Workflow: {
cleanup_timeout?: components["schemas"]["Millis"] | null;
defaults?: components["schemas"]["StepDefaults"];
fail_fast?: boolean;
finally?: {
[key: string]: components["schemas"]["Step"];
};
output?: components["schemas"]["Json"] | null;
/** Format: int64 */
parallel?: number | null;
steps: {
[key: string]: components["schemas"]["Step"];
};
};
Written: {
change: components["schemas"]["Change"];
name: string;
warnings?: components["schemas"]["Warning"][];
};
AlertSpecSentBack: {
for?: components["schemas"]["Millis"] | null;
labels?: components["schemas"]["BTreeMap"];
match?: components["schemas"]["AlertSelector"];
notify?: components["schemas"]["AlertReceiver"] | null;
when: components["schemas"]["AlertCondition"];
name?: unknown;
firing?: unknown;
alerts?: unknown;
silenced_until?: unknown;
unsent?: unknown;
error?: unknown;
given_up?: unknown;
};
/**
* @example {
*       "weekdays": [
*         "mon-fri"
*       ],
*       "except_dates": [
*         "12-25"
*       ]
*     }
*/
CalendarSpecSentBack: {
/** @default [] */
dates?: string[];
/** @default [] */
except_dates?: string[];
/** @default [] */
hours?: string[];
/** @default {} */
labels?: {
[key: string]: string;
};
/** @default null */
time_zone?: string | null;
/** @default {} */
titles?: {
[key: string]: string;
};
/** @default [] */
weekdays?: string[];
/** @default [] */
windows?: components["schemas"]["TimeWindow"][];
name?: unknown;
version?: unknown;
updated_at?: unknown;
};
HookSpecSentBack: {
hmac?: components["schemas"]["HookHmac"] | null;
id_header?: string | null;
labels?: components["schemas"]["BTreeMap"];
scheme?: components["schemas"]["SignatureScheme"];
secret: string;
type: string;
name?: unknown;
accepted?: unknown;
duplicates?: unknown;
refused?: unknown;
refusals?: unknown;
};
BrokerSpecSentBack: {
kind: components["schemas"]["BrokerKind"];
labels?: components["schemas"]["BTreeMap"];
namespaces?: string[];
/** Secret */
password?: string | {
secret: string;
} | null;
sasl?: components["schemas"]["SaslMechanism"] | null;
secrets_from?: string | null;
tls?: components["schemas"]["BrokerTls"] | null;
/** TokenSecret */
token?: string | {
secret: string;
} | null;
url: string;
username?: string | null;
name?: unknown;
};
SourceSpecSentBack: {
broker: string;
content_type?: string | null;
labels?: components["schemas"]["BTreeMap"];
paused?: boolean;
start?: components["schemas"]["SourceStart"];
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
/**
* @example {
*       "schedules": [
*         {
*           "cron": "0 9 * * 1-5",
*           "time_zone": "Europe/Berlin"
*         }
*       ],
*       "target": {
*         "http": {
*           "url": "https://example.com/hook"
*         }
*       },
*       "payload": {
*         "a": 1
*       },
*       "labels": {
*         "team": "night"
*       }
*     }
*/
TaskSpecSentBack: {
absent_workers?: components["schemas"]["AbsentWorkers"];
breaker?: components["schemas"]["Breaker"] | null;
broadcast?: components["schemas"]["Broadcast"] | null;
callback?: components["schemas"]["HttpTarget"] | null;
catch_up?: components["schemas"]["CatchUp"];
coalesce?: boolean;
concurrency?: components["schemas"]["Concurrency"] | null;
/** @example 2h */
deadline?: components["schemas"]["Millis"] | null;
dedup?: components["schemas"]["Dedup"] | null;
delivery?: components["schemas"]["Delivery"];
description?: string | null;
durable?: components["schemas"]["Durable"] | null;
/** @example 2099-01-01T00:00:00Z */
end_at?: components["schemas"]["Timestamp"] | null;
/** @example 5m */
jitter?: components["schemas"]["Millis"];
/** Format: int32 */
keep_versions?: number | null;
labels?: {
[key: string]: string;
};
on_end?: string | null;
on_failure?: string | null;
on_finish?: components["schemas"]["OnFinish"];
on_success?: string | null;
overlap?: components["schemas"]["Overlap"];
/** Format: int64 */
pause_on_failure?: number | null;
payload?: components["schemas"]["Json"] | null;
/** Format: int32 */
priority?: number;
rate_limit?: components["schemas"]["RateLimit"] | null;
/** Format: int64 */
remaining?: number | null;
retention?: components["schemas"]["Retention"];
retry?: components["schemas"]["Retry"];
run_labels?: {
[key: string]: string;
};
schedules?: components["schemas"]["Schedule"][];
/** Format: int32 */
shards?: number | null;
/** @example 2026-12-01T09:00:00Z */
start_at?: components["schemas"]["Timestamp"] | null;
/** @example 10m */
start_by?: components["schemas"]["Millis"] | null;
success_ratio?: components["schemas"]["Ratio"] | null;
target: components["schemas"]["Target"];
/** @example 30s */
timeout?: components["schemas"]["Millis"];
triggers?: components["schemas"]["Trigger"][];
id?: unknown;
namespace?: unknown;
name?: string;
version?: unknown;
/** @enum {unknown} */
state?: "active" | "paused" | "finished";
created_at?: unknown;
updated_at?: unknown;
next?: unknown;
decided_until?: unknown;
remaining_fires?: unknown;
tally?: unknown;
problem?: unknown;
status?: unknown;
};
QueueSettingsSentBack: {
/**
* Format: int64
* @default null
*/
concurrency?: number | null;
/** @default null */
lost_after?: components["schemas"]["Millis"] | null;
/** @default false */
paused?: boolean;
/** @default null */
rate?: components["schemas"]["Rate"] | null;
/** @default null */
retention?: components["schemas"]["Millis"] | null;
/** @default false */
strict_priority?: boolean;
/** @default null */
weak_after?: components["schemas"]["Millis"] | null;
name?: unknown;
set?: unknown;
created_at?: unknown;
waiting?: unknown;
leased?: unknown;
demand?: unknown;
oldest_waiting?: unknown;
};
PutNamespaceSentBack: {
/** @default null */
networks?: components["schemas"]["NetworkRules"] | null;
/** @default null */
quota?: components["schemas"]["Quota"] | null;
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
PutRoleSentBack: {
more_rights?: components["schemas"]["Right"][];
rights: components["schemas"]["Right"][];
tokens_expire_with_maker?: boolean | null;
name?: unknown;
built_in?: unknown;
};
PurgeRequest: {
/** @default false */
dry_run?: boolean;
/**
* Format: int32
* @default 100
*/
max?: number;
/** @default null */
task?: string | null;
/** @default null */
runs?: components["schemas"]["RunId"][] | null;
};
};
responses: never;
parameters: never;
requestBodies: never;
headers: never;
pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
list_audit: {
parameters: {
query?: {
by?: string;
namespace?: string;
to?: string;
after?: string;
before?: string;
refused?: boolean;
limit?: number;
page_token?: string;
consistency?: "linearizable" | "stale";
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["AuditPage"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_brokers: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_BrokerView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_broker: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["BrokerView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_broker: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["BrokerSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_broker: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_cluster: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ClusterView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_digest: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["DigestView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
open_dump: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Dump"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
read_dump: {
parameters: {
query?: {
page_token?: string;
};
header?: never;
path: {
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/octet-stream": unknown;
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
close_dump: {
parameters: {
query?: never;
header?: never;
path: {
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
transfer_leader: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["TransferLeader"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ClusterView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_load: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_NodeLoad"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
add_node: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["AddNode"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ClusterView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
remove_node: {
parameters: {
query?: never;
header?: never;
path: {
id: number;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ClusterView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
resume_cluster: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ClusterView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
preview_resume: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ResumePreview"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_shards: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ShardMap"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_storage: {
parameters: {
query?: {
page_token?: string;
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_TaskStorage"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_namespaces: {
parameters: {
query?: {
consistency?: "linearizable" | "stale";
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Namespaces"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_namespace: {
parameters: {
query?: {
consistency?: "linearizable" | "stale";
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["NamespaceView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
create_namespace: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["PutNamespaceSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["NamespaceView"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["NamespaceView"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_namespace: {
parameters: {
query?: {
force?: boolean;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_alerts: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_AlertRuleView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_alert: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["AlertRuleView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_alert: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["AlertSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_alert: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
silence_alert: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["Silence"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["AlertRuleView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
unsilence_alert: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["AlertRuleView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
test_alert: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["AlertTest"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_approvals: {
parameters: {
query?: {
task?: string;
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_ApprovalView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_calendars: {
parameters: {
query?: {
limit?: number;
page_token?: string;
include?: "titles";
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_CalendarView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_calendar: {
parameters: {
query?: {
include?: "titles";
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["CalendarView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_calendar: {
parameters: {
query?: {
dry_run?: boolean;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["CalendarSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["CalendarWritten"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["CalendarWritten"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_calendar: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
claim: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["ClaimRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Claimed"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_events: {
parameters: {
query?: {
type?: string;
source?: string;
from?: number;
wait?: string;
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["CloudEventPage"];
};
};
410: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
send_events: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/cloudevents-batch+json": components["schemas"]["CloudEvent"][];
};
};
responses: {
202: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["EventResults"];
};
};
429: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_event_matches: {
parameters: {
query?: {
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
number: number;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_EventMatch"];
};
};
410: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
complete: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["CompleteRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Completed"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
run_events: {
parameters: {
query?: {
after?: string;
task?: string;
state?: "pending" | "running" | "retrying" | "succeeded" | "failed" | "cancelled" | "timed_out" | "missed";
wait?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunEventPage"];
};
};
410: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_findings: {
parameters: {
query?: {
page_token?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_Finding"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
forecast: {
parameters: {
query?: {
within?: string;
label?: string;
limit?: number;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Forecast"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
beat: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["BeatRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Beaten"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_hooks: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_HookView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_hook: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["HookView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_hook: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["HookSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
receive_hook: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": Record<string, unknown>;
};
};
responses: {
202: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["EventResults"];
};
};
401: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_hook: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
append_logs: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["AppendLogsRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["LogsAppended"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_outages: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_Outage"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_plugins: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_PluginView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_plugin: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["PluginView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_plugin: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["PluginSpec"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_plugin: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
preview: {
parameters: {
query?: {
count?: number;
after?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["TaskSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Preview"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_queues: {
parameters: {
query?: {
include?: "age";
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_QueueView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_queue: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["QueueView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_queue: {
parameters: {
query?: {
set?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["QueueSettingsSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["QueueView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_queue: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_dead: {
parameters: {
query?: {
task?: string;
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
purge_dead: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["PurgeRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["DeadAnswer"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
replay_dead: {
parameters: {
query?: never;
header?: {
"Idempotency-Key"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["DeadRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["DeadAnswer"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_queued: {
parameters: {
query?: {
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
count_runs: {
parameters: {
query?: {
since?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RunCounts"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
find_runs: {
parameters: {
query?: {
state?: string;
since?: string;
until?: string;
label?: string;
run_label?: string;
task?: string;
delayed?: boolean;
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RunView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_run: {
parameters: {
query?: {
wait?: string;
};
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
cancel_run: {
parameters: {
query?: {
grace?: string;
force?: boolean;
};
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
run_logs: {
parameters: {
query?: {
attempt?: number;
from?: number;
wait?: string;
};
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunLog"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
run_parts: {
parameters: {
query?: {
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
pause_run: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
prioritize_run: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["PriorityRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
reschedule_run: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["RescheduleRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
resume_run: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
retry_run: {
parameters: {
query?: never;
header?: {
"Idempotency-Key"?: string;
};
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["RetryRequest"];
};
};
responses: {
202: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Triggered"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
retry_run_now: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
plan_retry: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["RetryRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RetryPlan"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
settle_run: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["SettleRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RunView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_steps: {
parameters: {
query?: {
step?: string;
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_StepView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
reject_step: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
step: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["RejectRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["StepView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
signal_step: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
step: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["SignalRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["StepView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
why: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
id: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["WhyView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
cancel_runs: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["RunSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SelectedRuns"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
erase_runs: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["EraseRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["ErasedRuns"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
move_runs: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["RunSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SelectedRuns"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
retry_runs: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["RunSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SelectedRuns"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_secrets: {
parameters: {
query?: {
consistency?: "linearizable" | "stale";
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_SecretView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_secret: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["PutSecret"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SecretView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_secret: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_sources: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_SourceView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_source: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SourceView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_source: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["SourceSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_source: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_rejected: {
parameters: {
query?: {
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_KeptMessageView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
purge_rejected: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["MessageSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Settled"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
replay_rejected: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["MessageSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Settled"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
seek_source: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["SourceSeek"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Written"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
store_steps: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["StepsRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["StepsResponse"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_tasks: {
parameters: {
query?: {
prefix?: string;
state?: "active" | "paused" | "finished";
due_after?: string;
due_before?: string;
search?: string;
failing?: boolean;
label?: string;
limit?: number;
page_token?: string;
include?: "status" | "summary";
consistency?: "linearizable" | "stale";
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_TaskView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
create_task: {
parameters: {
query?: never;
header?: {
"Idempotency-Key"?: string;
};
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["TaskSpecSentBack"];
};
};
responses: {
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
422: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_task: {
parameters: {
query?: {
include?: "status" | "summary";
consistency?: "linearizable" | "stale";
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_task: {
parameters: {
query?: never;
header?: {
"If-Match"?: string;
"If-None-Match"?: "*";
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["TaskSpecSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
412: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_task: {
parameters: {
query?: {
runs?: "keep" | "cancel";
};
header?: {
"If-Match"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_backfills: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_BackfillView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
start_backfill: {
parameters: {
query?: never;
header?: {
"Idempotency-Key"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["BackfillRequest"];
};
};
responses: {
202: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["BackfillView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
preview_backfill: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["BackfillRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["BackfillPreview"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
cancel_backfill: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
backfill: number;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["BackfillView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_ledger: {
parameters: {
query?: {
after?: string;
before?: string;
newest_first?: boolean;
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["LedgerView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_matches: {
parameters: {
query?: {
state?: "pending" | "running" | "retrying" | "succeeded" | "failed" | "cancelled" | "timed_out" | "missed";
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_MatchView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
cancel_matches: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["MatchSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Settled"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
replay_matches: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["MatchSelection"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Settled"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
pause_task: {
parameters: {
query?: never;
header?: {
"If-Match"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_pauses: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_PauseView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
preview_task: {
parameters: {
query?: {
count?: number;
after?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Preview"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
purge_runs: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["PurgeRunsRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["PurgedRuns"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
resume_task: {
parameters: {
query?: {
skip?: boolean;
dry_run?: boolean;
};
header?: {
"If-Match"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
rollback_task: {
parameters: {
query?: {
dry_run?: boolean;
};
header?: {
"If-Match"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["RollbackRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TaskWritten"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
412: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_runs: {
parameters: {
query?: {
state?: "pending" | "running" | "retrying" | "succeeded" | "failed" | "cancelled" | "timed_out" | "missed";
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RunView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
trigger_task: {
parameters: {
query?: {
wait?: string;
};
header?: {
"Idempotency-Key"?: string;
"Idempotency-TTL"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: {
content: {
"application/json": components["schemas"]["TriggerRequest"];
};
};
responses: {
202: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Triggered"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
trigger_batch: {
parameters: {
query?: never;
header?: {
"Idempotency-Key"?: string;
"Idempotency-TTL"?: string;
};
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/x-ndjson": string;
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/x-ndjson": string;
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_versions: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_VersionInfo"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_version: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
version: number;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["VersionView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
create_batch: {
parameters: {
query?: {
mode?: "create" | "upsert" | "dry_run";
};
header?: {
"Idempotency-Key"?: string;
};
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/x-ndjson": string;
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/x-ndjson": string;
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_tasks: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["DeleteTasks"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["DeletedTasks"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
sync_tasks: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["SyncRequest"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Synced"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_workers: {
parameters: {
query?: {
limit?: number;
page_token?: string;
};
header?: never;
path: {
ns: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_WorkerView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
forget_worker: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
drain_worker: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["WorkerView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
report_machine: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["MachineReport"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["MachineStatus"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
pause_worker: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["WorkerView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
resume_worker: {
parameters: {
query?: never;
header?: never;
path: {
ns: string;
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["WorkerView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_roles: {
parameters: {
query?: {
consistency?: "linearizable" | "stale";
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_RoleView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
put_role: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["PutRoleSentBack"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["RoleView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
delete_role: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_session: {
parameters: {
query?: {
namespace?: string;
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Session"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
sign_in: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
sign_out: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
finish_sign_in: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["FinishSignIn"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SignInRedirect"];
};
};
401: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_sign_in_providers: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_SignInProvider"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
renew_session: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
401: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
start_sign_in: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["StartSignIn"];
};
};
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["SignInRedirect"];
};
};
403: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
list_tokens: {
parameters: {
query?: {
consistency?: "linearizable" | "stale";
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_TokenView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
create_token: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody: {
content: {
"application/json": components["schemas"]["CreateToken"];
};
};
responses: {
201: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TokenCreated"];
};
};
409: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
revoke_tokens_made_by: {
parameters: {
query: {
made_by: string;
};
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Page_TokenView"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
get_token: {
parameters: {
query?: {
consistency?: "linearizable" | "stale";
};
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TokenView"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
revoke_token: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
204: {
headers: {
[name: string]: unknown;
};
content?: never;
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
replace_file_token: {
parameters: {
query?: never;
header?: never;
path: {
name: string;
};
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["TokenCreated"];
};
};
404: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
whoami: {
parameters: {
query?: never;
header?: never;
path?: never;
cookie?: never;
};
requestBody?: never;
responses: {
200: {
headers: {
[name: string]: unknown;
};
content: {
"application/json": components["schemas"]["Whoami"];
};
};
default: {
headers: {
[name: string]: unknown;
};
content: {
"application/problem+json": components["schemas"]["Problem"];
};
};
};
};
}
