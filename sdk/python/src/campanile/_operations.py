"""A call for each operation of the API.

Generated from the OpenAPI document by `make generate`. Do not edit.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, cast

from . import types
from ._call import build_call
from ._sender import AsyncSender, Sender


class Operations:
    def __init__(self, sender: Sender) -> None:
        self._sender = sender

    def list_audit(
        self,
        *,
        by: str | None = None,
        namespace: str | None = None,
        to: str | None = None,
        after: str | datetime | None = None,
        before: str | datetime | None = None,
        refused: bool | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.AuditPage:
        """Lists the audit log, newest first: who did what, and which requests were denied."""
        call = build_call(
            "list_audit",
            "GET",
            "/v1/audit",
            query={
                "by": by,
                "namespace": namespace,
                "to": to,
                "after": after,
                "before": before,
                "refused": refused,
                "limit": limit,
                "page_token": page_token,
                "consistency": consistency,
            },
            headers=headers,
            expects=("items",),
        )
        return cast("types.AuditPage", self._sender.send(call))

    def list_brokers(self, *, headers: Mapping[str, str] | None = None) -> types.PageBrokerView:
        """Lists all brokers by name."""
        call = build_call("list_brokers", "GET", "/v1/brokers", headers=headers, expects=("items",))
        return cast("types.PageBrokerView", self._sender.send(call))

    def delete_broker(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a broker that no source reads from. Runs that publish to it fail from then on."""
        call = build_call("delete_broker", "DELETE", "/v1/brokers/{}", name, headers=headers, expects=None)
        self._sender.send(call)

    def get_broker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.BrokerView:
        """Reads a broker."""
        call = build_call("get_broker", "GET", "/v1/brokers/{}", name, headers=headers, expects=("kind", "url", "name"))
        return cast("types.BrokerView", self._sender.send(call))

    def put_broker(
        self, name: str, body: types.BrokerSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces a broker. Its sources connect again."""
        call = build_call(
            "put_broker", "PUT", "/v1/brokers/{}", name, body=body, headers=headers, expects=("name", "change")
        )
        return cast("types.Written", self._sender.send(call))

    def get_cluster(self, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Returns this node's view of the cluster. Works without a leader."""
        call = build_call("get_cluster", "GET", "/v1/cluster", headers=headers, expects=("cluster_id", "node", "term"))
        return cast("types.ClusterView", self._sender.send(call))

    def get_digest(self, *, headers: Mapping[str, str] | None = None) -> types.DigestView:
        """Returns a digest of this node's replicated state, with its applied index. All nodes have the same digest
        at the same index."""
        call = build_call("get_digest", "GET", "/v1/cluster/digest", headers=headers, expects=("index", "digest"))
        return cast("types.DigestView", self._sender.send(call))

    def open_dump(self, *, headers: Mapping[str, str] | None = None) -> types.Dump:
        """Opens a dump: the whole state at one log index, which only the responding node can serve."""
        call = build_call(
            "open_dump", "POST", "/v1/cluster/dumps", headers=headers, expects=("id", "cluster_id", "index")
        )
        return cast("types.Dump", self._sender.send(call))

    def close_dump(self, id: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Closes a dump."""
        call = build_call("close_dump", "DELETE", "/v1/cluster/dumps/{}", id, headers=headers, expects=None)
        self._sender.send(call)

    def read_dump(self, id: str, *, page_token: str | None = None, headers: Mapping[str, str] | None = None) -> bytes:
        """Reads a page of a dump, in the binary format of backups."""
        call = build_call(
            "read_dump",
            "GET",
            "/v1/cluster/dumps/{}",
            id,
            query={"page_token": page_token},
            headers=headers,
            expects="application/octet-stream",
        )
        return cast("bytes", self._sender.send(call))

    def transfer_leader(
        self, body: types.TransferLeader, *, headers: Mapping[str, str] | None = None
    ) -> types.ClusterView:
        """Transfers leadership to another voter."""
        call = build_call(
            "transfer_leader",
            "POST",
            "/v1/cluster/leader",
            body=body,
            headers=headers,
            expects=("cluster_id", "node", "term"),
        )
        return cast("types.ClusterView", self._sender.send(call))

    def get_load(self, *, headers: Mapping[str, str] | None = None) -> types.PageNodeLoad:
        """Returns the recent load and the disk space of every node. Works without a leader."""
        call = build_call("get_load", "GET", "/v1/cluster/load", headers=headers, expects=("items",))
        return cast("types.PageNodeLoad", self._sender.send(call))

    def add_node(self, body: types.AddNode, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Adds a node. It receives the log as a learner and then becomes a voter, unless the request keeps it a
        learner."""
        call = build_call(
            "add_node", "POST", "/v1/cluster/nodes", body=body, headers=headers, expects=("cluster_id", "node", "term")
        )
        return cast("types.ClusterView", self._sender.send(call))

    def remove_node(self, id: int, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Removes a node. Its id is never used again."""
        call = build_call(
            "remove_node", "DELETE", "/v1/cluster/nodes/{}", id, headers=headers, expects=("cluster_id", "node", "term")
        )
        return cast("types.ClusterView", self._sender.send(call))

    def resume_cluster(self, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Starts the firing of a cluster that was restored. Changes nothing in any other cluster."""
        call = build_call(
            "resume_cluster", "POST", "/v1/cluster/resume", headers=headers, expects=("cluster_id", "node", "term")
        )
        return cast("types.ClusterView", self._sender.send(call))

    def preview_resume(self, *, headers: Mapping[str, str] | None = None) -> types.ResumePreview:
        """Lists what a resume would fire, start, let expire and undo now. Changes nothing."""
        call = build_call(
            "preview_resume",
            "GET",
            "/v1/cluster/resume/preview",
            headers=headers,
            expects=("held", "items", "unlisted"),
        )
        return cast("types.ResumePreview", self._sender.send(call))

    def get_shards(self, *, headers: Mapping[str, str] | None = None) -> types.ShardMap:
        """Returns the owner of every shard, as this node knows it. Works without a leader."""
        call = build_call("get_shards", "GET", "/v1/cluster/shards", headers=headers, expects=("owners",))
        return cast("types.ShardMap", self._sender.send(call))

    def list_storage(
        self, *, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageTaskStorage:
        """Counts the stored bytes by task, a part of the state at a time. A task can be on many pages."""
        call = build_call(
            "list_storage",
            "GET",
            "/v1/cluster/storage",
            query={"page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageTaskStorage", self._sender.send(call))

    def list_namespaces(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Namespaces:
        """Lists the namespaces that the caller may read, by name."""
        call = build_call(
            "list_namespaces",
            "GET",
            "/v1/namespaces",
            query={"consistency": consistency},
            headers=headers,
            expects=("items",),
        )
        return cast("types.Namespaces", self._sender.send(call))

    def delete_namespace(self, ns: str, *, force: bool | None = None, headers: Mapping[str, str] | None = None) -> None:
        """Deletes an empty namespace. With `force`, also deletes everything in it."""
        call = build_call(
            "delete_namespace", "DELETE", "/v1/namespaces/{}", ns, query={"force": force}, headers=headers, expects=None
        )
        self._sender.send(call)

    def get_namespace(
        self,
        ns: str,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.NamespaceView:
        """Reads a namespace."""
        call = build_call(
            "get_namespace",
            "GET",
            "/v1/namespaces/{}",
            ns,
            query={"consistency": consistency},
            headers=headers,
            expects=("name", "state", "tasks"),
        )
        return cast("types.NamespaceView", self._sender.send(call))

    def create_namespace(
        self, ns: str, body: types.PutNamespaceSentBack | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.NamespaceView:
        """Creates a namespace if it does not exist, and sets its quota and the networks that its webhooks may
        reach."""
        call = build_call(
            "create_namespace",
            "PUT",
            "/v1/namespaces/{}",
            ns,
            body=body,
            headers=headers,
            expects=("name", "state", "tasks"),
        )
        return cast("types.NamespaceView", self._sender.send(call))

    def list_alerts(self, *, headers: Mapping[str, str] | None = None) -> types.PageAlertRuleView:
        """Lists all alert rules by name, each with its first alerts."""
        call = build_call(
            "list_alerts",
            "GET",
            "/v1/namespaces/{}/alerts",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageAlertRuleView", self._sender.send(call))

    def delete_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes an alert rule with its alerts. No notification is sent for them."""
        call = build_call(
            "delete_alert",
            "DELETE",
            "/v1/namespaces/{}/alerts/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def get_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.AlertRuleView:
        """Reads an alert rule, with all its alerts that are firing."""
        call = build_call(
            "get_alert",
            "GET",
            "/v1/namespaces/{}/alerts/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("when", "name", "firing"),
        )
        return cast("types.AlertRuleView", self._sender.send(call))

    def put_alert(
        self, name: str, body: types.AlertSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces an alert rule."""
        call = build_call(
            "put_alert",
            "PUT",
            "/v1/namespaces/{}/alerts/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", self._sender.send(call))

    def unsilence_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.AlertRuleView:
        """Ends the silence of an alert rule."""
        call = build_call(
            "unsilence_alert",
            "DELETE",
            "/v1/namespaces/{}/alerts/{}/silence",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("when", "name", "firing"),
        )
        return cast("types.AlertRuleView", self._sender.send(call))

    def silence_alert(
        self, name: str, body: types.Silence, *, headers: Mapping[str, str] | None = None
    ) -> types.AlertRuleView:
        """Silences an alert rule. An alert that fires meanwhile is announced when the silence ends, if it is still
        firing."""
        call = build_call(
            "silence_alert",
            "POST",
            "/v1/namespaces/{}/alerts/{}/silence",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("when", "name", "firing"),
        )
        return cast("types.AlertRuleView", self._sender.send(call))

    def test_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.AlertTest:
        """Sends a test notification to the rule's receiver, and answers with the result."""
        call = build_call(
            "test_alert",
            "POST",
            "/v1/namespaces/{}/alerts/{}/test",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("delivered",),
        )
        return cast("types.AlertTest", self._sender.send(call))

    def list_approvals(
        self,
        *,
        task: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageApprovalView:
        """Lists the steps that wait for a signal, oldest run first."""
        call = build_call(
            "list_approvals",
            "GET",
            "/v1/namespaces/{}/approvals",
            self._sender.settings.namespace,
            query={"task": task, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageApprovalView", self._sender.send(call))

    def list_calendars(
        self,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        include: Literal["titles"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageCalendarView:
        """Lists calendars by name."""
        call = build_call(
            "list_calendars",
            "GET",
            "/v1/namespaces/{}/calendars",
            self._sender.settings.namespace,
            query={"limit": limit, "page_token": page_token, "include": include},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageCalendarView", self._sender.send(call))

    def delete_calendar(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a calendar that no task uses."""
        call = build_call(
            "delete_calendar",
            "DELETE",
            "/v1/namespaces/{}/calendars/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def get_calendar(
        self, name: str, *, include: Literal["titles"] | str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.CalendarView:
        """Reads a calendar."""
        call = build_call(
            "get_calendar",
            "GET",
            "/v1/namespaces/{}/calendars/{}",
            self._sender.settings.namespace,
            name,
            query={"include": include},
            headers=headers,
            expects=("name", "version", "updated_at"),
        )
        return cast("types.CalendarView", self._sender.send(call))

    def put_calendar(
        self,
        name: str,
        body: types.CalendarSpecSentBack,
        *,
        dry_run: bool | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.CalendarWritten:
        """Creates or replaces a calendar. After the response, every occurrence is decided by the new definition."""
        call = build_call(
            "put_calendar",
            "PUT",
            "/v1/namespaces/{}/calendars/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"dry_run": dry_run},
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.CalendarWritten", self._sender.send(call))

    def claim(self, body: types.ClaimRequest, *, headers: Mapping[str, str] | None = None) -> types.Claimed:
        """Claims waiting runs from a worker's queues. If there are none, waits up to `wait` for some."""
        call = build_call(
            "claim",
            "POST",
            "/v1/namespaces/{}/claims",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs", "beat_within"),
        )
        return cast("types.Claimed", self._sender.send(call))

    def list_events(
        self,
        *,
        type: str | None = None,
        source: str | None = None,
        from_: int | None = None,
        wait: str | float | timedelta | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.CloudEventPage:
        """Lists the events of the namespace's window, newest first. With `from` it lists them oldest first, and
        with `Accept: text/event-stream` it streams them."""
        call = build_call(
            "list_events",
            "GET",
            "/v1/namespaces/{}/cloudevents",
            self._sender.settings.namespace,
            query={
                "type": type,
                "source": source,
                "from": from_,
                "wait": wait,
                "limit": limit,
                "page_token": page_token,
            },
            headers=headers,
            expects=("items", "next", "inbox"),
        )
        return cast("types.CloudEventPage", self._sender.send(call))

    def send_events(
        self, body: list[types.CloudEvent], *, headers: Mapping[str, str] | None = None
    ) -> types.EventResults:
        """Sends events, in the binary, structured or batch mode of CloudEvents. A bad event of a batch is refused
        alone."""
        call = build_call(
            "send_events",
            "POST",
            "/v1/namespaces/{}/cloudevents",
            self._sender.settings.namespace,
            body=body,
            media_type="application/cloudevents-batch+json",
            headers=headers,
            expects=("results",),
        )
        return cast("types.EventResults", self._sender.send(call))

    def list_event_matches(
        self,
        number: int,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageEventMatch:
        """Lists the tasks whose triggers have an event's type, each with its run or with why it has none. A page
        may be empty although another follows."""
        call = build_call(
            "list_event_matches",
            "GET",
            "/v1/namespaces/{}/cloudevents/{}/matches",
            self._sender.settings.namespace,
            number,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageEventMatch", self._sender.send(call))

    def complete(self, body: types.CompleteRequest, *, headers: Mapping[str, str] | None = None) -> types.Completed:
        """Reports how runs ended. Each run gets its own result. A repeated completion gets the same result as the
        first."""
        call = build_call(
            "complete",
            "POST",
            "/v1/namespaces/{}/completions",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.Completed", self._sender.send(call))

    def run_events(
        self,
        *,
        after: str | None = None,
        task: str | None = None,
        state: Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"]
        | str
        | None = None,
        wait: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.RunEventPage:
        """Returns the next page of run events, or streams them with `Accept: text/event-stream`."""
        call = build_call(
            "run_events",
            "GET",
            "/v1/namespaces/{}/events",
            self._sender.settings.namespace,
            query={"after": after, "task": task, "state": state, "wait": wait},
            headers=headers,
            expects=("items", "next"),
        )
        return cast("types.RunEventPage", self._sender.send(call))

    def list_findings(
        self, *, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageFinding:
        """Lists what keeps the namespace's definitions from working. A page may be empty although others follow."""
        call = build_call(
            "list_findings",
            "GET",
            "/v1/namespaces/{}/findings",
            self._sender.settings.namespace,
            query={"page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageFinding", self._sender.send(call))

    def forecast(
        self,
        *,
        within: str | float | timedelta | None = None,
        label: str | Sequence[str] | None = None,
        limit: int | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Forecast:
        """Lists and counts the occurrences of active tasks that are due next."""
        call = build_call(
            "forecast",
            "GET",
            "/v1/namespaces/{}/forecast",
            self._sender.settings.namespace,
            query={"within": within, "label": label, "limit": limit},
            headers=headers,
            expects=("until", "total", "items"),
        )
        return cast("types.Forecast", self._sender.send(call))

    def beat(self, body: types.BeatRequest, *, headers: Mapping[str, str] | None = None) -> types.Beaten:
        """Renews a worker's leases (heartbeat), and reports the runs that it has lost. Each run gets its own
        result."""
        call = build_call(
            "beat",
            "POST",
            "/v1/namespaces/{}/heartbeats",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.Beaten", self._sender.send(call))

    def list_hooks(self, *, headers: Mapping[str, str] | None = None) -> types.PageHookView:
        """Lists all hooks by name."""
        call = build_call(
            "list_hooks",
            "GET",
            "/v1/namespaces/{}/hooks",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageHookView", self._sender.send(call))

    def delete_hook(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a hook."""
        call = build_call(
            "delete_hook",
            "DELETE",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def get_hook(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.HookView:
        """Reads a hook, with what became of its requests."""
        call = build_call(
            "get_hook",
            "GET",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("type", "secret", "name"),
        )
        return cast("types.HookView", self._sender.send(call))

    def receive_hook(
        self, name: str, body: Mapping[str, Any], *, headers: Mapping[str, str] | None = None
    ) -> types.EventResults:
        """Receives a signed webhook. The query is ignored, because senders may add their own. A hook for Slack
        answers 200 with text instead."""
        call = build_call(
            "receive_hook",
            "POST",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("results",),
        )
        return cast("types.EventResults", self._sender.send(call))

    def put_hook(
        self, name: str, body: types.HookSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces a hook. A `POST` to the same path needs no token, and becomes an event if its
        signature holds."""
        call = build_call(
            "put_hook",
            "PUT",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", self._sender.send(call))

    def append_logs(
        self, body: types.AppendLogsRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.LogsAppended:
        """Adds lines to the logs of a worker's runs. Each run gets its own result. Logs are not replicated."""
        call = build_call(
            "append_logs",
            "POST",
            "/v1/namespaces/{}/logs",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.LogsAppended", self._sender.send(call))

    def list_outages(self, *, headers: Mapping[str, str] | None = None) -> types.PageOutage:
        """Lists the latest times in which the cluster decided nothing although a task was due, newest first."""
        call = build_call(
            "list_outages",
            "GET",
            "/v1/namespaces/{}/outages",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageOutage", self._sender.send(call))

    def list_plugins(self, *, headers: Mapping[str, str] | None = None) -> types.PagePluginView:
        """Lists all plug-ins by name."""
        call = build_call(
            "list_plugins",
            "GET",
            "/v1/namespaces/{}/plugins",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PagePluginView", self._sender.send(call))

    def delete_plugin(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes all versions of a plug-in, and its hooks."""
        call = build_call(
            "delete_plugin",
            "DELETE",
            "/v1/namespaces/{}/plugins/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def get_plugin(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PluginView:
        """Reads the versions of a plug-in, without their modules."""
        call = build_call(
            "get_plugin",
            "GET",
            "/v1/namespaces/{}/plugins/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "versions"),
        )
        return cast("types.PluginView", self._sender.send(call))

    def put_plugin(
        self, name: str, body: types.PluginSpec, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Installs a version of a plug-in, and makes it the current version. Changing its hooks also needs
        `write`."""
        call = build_call(
            "put_plugin",
            "PUT",
            "/v1/namespaces/{}/plugins/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", self._sender.send(call))

    def preview(
        self,
        body: types.TaskSpecSentBack,
        *,
        count: int | None = None,
        after: str | datetime | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Preview:
        """Lists the next occurrences that a definition would have, without storing it."""
        call = build_call(
            "preview",
            "POST",
            "/v1/namespaces/{}/preview",
            self._sender.settings.namespace,
            body=body,
            query={"count": count, "after": after},
            headers=headers,
            expects=("items",),
        )
        return cast("types.Preview", self._sender.send(call))

    def list_queues(
        self, *, include: Literal["age"] | str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageQueueView:
        """Lists all queues by name."""
        call = build_call(
            "list_queues",
            "GET",
            "/v1/namespaces/{}/queues",
            self._sender.settings.namespace,
            query={"include": include},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageQueueView", self._sender.send(call))

    def delete_queue(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a queue that has no waiting or leased runs."""
        call = build_call(
            "delete_queue",
            "DELETE",
            "/v1/namespaces/{}/queues/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def get_queue(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.QueueView:
        """Reads a queue."""
        call = build_call(
            "get_queue",
            "GET",
            "/v1/namespaces/{}/queues/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "paused", "created_at"),
        )
        return cast("types.QueueView", self._sender.send(call))

    def put_queue(
        self,
        name: str,
        body: types.QueueSettingsSentBack,
        *,
        set: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.QueueView:
        """Creates a queue or replaces its settings. Omitted settings take their defaults, but without `paused` a
        pause stays."""
        call = build_call(
            "put_queue",
            "PUT",
            "/v1/namespaces/{}/queues/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"set": set},
            headers=headers,
            expects=("name", "paused", "created_at"),
        )
        return cast("types.QueueView", self._sender.send(call))

    def list_dead(
        self,
        name: str,
        *,
        task: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists a queue's dead letters (runs that failed permanently), oldest first."""
        call = build_call(
            "list_dead",
            "GET",
            "/v1/namespaces/{}/queues/{}/dead",
            self._sender.settings.namespace,
            name,
            query={"task": task, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", self._sender.send(call))

    def purge_dead(
        self, name: str, body: types.PurgeRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.DeadAnswer:
        """Removes runs from the dead letters. The runs stay readable for as long as their task's retention
        allows."""
        call = build_call(
            "purge_dead",
            "POST",
            "/v1/namespaces/{}/queues/{}/dead/purge",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("runs", "more"),
        )
        return cast("types.DeadAnswer", self._sender.send(call))

    def replay_dead(
        self,
        name: str,
        body: types.DeadRequest | None = None,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.DeadAnswer:
        """Replays dead letters as new runs."""
        call = build_call(
            "replay_dead",
            "POST",
            "/v1/namespaces/{}/queues/{}/dead/replay",
            self._sender.settings.namespace,
            name,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("runs", "more"),
        )
        return cast("types.DeadAnswer", self._sender.send(call))

    def list_queued(
        self,
        name: str,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists a queue's waiting and leased runs, oldest first."""
        call = build_call(
            "list_queued",
            "GET",
            "/v1/namespaces/{}/queues/{}/runs",
            self._sender.settings.namespace,
            name,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", self._sender.send(call))

    def count_runs(
        self, *, since: str | datetime | timedelta | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageRunCounts:
        """Counts the runs that ended in each minute of the last day, oldest first. Minutes in which none ended are
        left out."""
        call = build_call(
            "count_runs",
            "GET",
            "/v1/namespaces/{}/run-counts",
            self._sender.settings.namespace,
            query={"since": since},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunCounts", self._sender.send(call))

    def find_runs(
        self,
        *,
        state: str | None = None,
        since: str | datetime | timedelta | None = None,
        until: str | datetime | None = None,
        label: str | Sequence[str] | None = None,
        run_label: str | Sequence[str] | None = None,
        task: str | None = None,
        delayed: bool | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists the runs of all tasks, newest first: by when they ended or, while they are live, when they were
        created. With `run_label`, always by the latter. Steps and parts are left out."""
        call = build_call(
            "find_runs",
            "GET",
            "/v1/namespaces/{}/runs",
            self._sender.settings.namespace,
            query={
                "state": state,
                "since": since,
                "until": until,
                "label": label,
                "run_label": run_label,
                "task": task,
                "delayed": delayed,
                "limit": limit,
                "page_token": page_token,
            },
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", self._sender.send(call))

    def get_run(
        self, id: str, *, wait: str | float | timedelta | None = None, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Reads a run."""
        call = build_call(
            "get_run",
            "GET",
            "/v1/namespaces/{}/runs/{}",
            self._sender.settings.namespace,
            id,
            query={"wait": wait},
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def cancel_run(
        self,
        id: str,
        *,
        grace: str | float | timedelta | None = None,
        force: bool | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.RunView:
        """Cancels a run. An attempt that was already sent cannot be recalled, but its result is rejected."""
        call = build_call(
            "cancel_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/cancel",
            self._sender.settings.namespace,
            id,
            query={"grace": grace, "force": force},
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def run_logs(
        self,
        id: str,
        *,
        attempt: int | None = None,
        from_: int | None = None,
        wait: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.RunLog:
        """Returns the log of a run's attempt. With `Accept: text/event-stream`, streams it until the attempt
        ends."""
        call = build_call(
            "run_logs",
            "GET",
            "/v1/namespaces/{}/runs/{}/logs",
            self._sender.settings.namespace,
            id,
            query={"attempt": attempt, "from": from_, "wait": wait},
            headers=headers,
            expects=("node", "attempt", "ended"),
        )
        return cast("types.RunLog", self._sender.send(call))

    def run_parts(
        self,
        id: str,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists the parts of a fanned-out run in order, each with its output. A page may be shorter if outputs are
        large."""
        call = build_call(
            "run_parts",
            "GET",
            "/v1/namespaces/{}/runs/{}/parts",
            self._sender.settings.namespace,
            id,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", self._sender.send(call))

    def pause_run(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.RunView:
        """Pauses a workflow run: its running steps may end, and nothing new starts in it or in its child
        workflows."""
        call = build_call(
            "pause_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/pause",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def prioritize_run(
        self, id: str, body: types.PriorityRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Sets the priority of a waiting run."""
        call = build_call(
            "prioritize_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/priority",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def reschedule_run(
        self, id: str, body: types.RescheduleRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Changes when a delayed job is due."""
        call = build_call(
            "reschedule_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/reschedule",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def resume_run(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.RunView:
        """Resumes a paused workflow run."""
        call = build_call(
            "resume_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/resume",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def retry_run(
        self,
        id: str,
        body: types.RetryRequest | None = None,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Triggered:
        """Retries a finished run as a new run of the task's current definition. A payload in the request replaces
        the original one."""
        call = build_call(
            "retry_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/retry",
            self._sender.settings.namespace,
            id,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("run", "occurrence_id"),
        )
        return cast("types.Triggered", self._sender.send(call))

    def retry_run_now(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.RunView:
        """Starts the next attempt of a run that is waiting to retry. No new run is created."""
        call = build_call(
            "retry_run_now",
            "POST",
            "/v1/namespaces/{}/runs/{}/retry-now",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def plan_retry(
        self, id: str, body: types.RetryRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.RetryPlan:
        """Returns what the retry of a finished run would do with each step or part. Changes nothing."""
        call = build_call(
            "plan_retry",
            "POST",
            "/v1/namespaces/{}/runs/{}/retry-plan",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("steps",),
        )
        return cast("types.RetryPlan", self._sender.send(call))

    def settle_run(
        self, id: str, body: types.SettleRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Records whether the work of a finished run, of a step or of an undo had its effect."""
        call = build_call(
            "settle_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/settle",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", self._sender.send(call))

    def list_steps(
        self,
        id: str,
        *,
        step: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageStepView:
        """Lists the steps of a workflow run in the order of their definition, followed by its `finally` steps."""
        call = build_call(
            "list_steps",
            "GET",
            "/v1/namespaces/{}/runs/{}/steps",
            self._sender.settings.namespace,
            id,
            query={"step": step, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageStepView", self._sender.send(call))

    def reject_step(
        self, id: str, step: str, body: types.RejectRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.StepView:
        """Rejects a step that takes a signal, which fails it and stops its run, also before the step waits."""
        call = build_call(
            "reject_step",
            "POST",
            "/v1/namespaces/{}/runs/{}/steps/{}/reject",
            self._sender.settings.namespace,
            id,
            step,
            body=body,
            headers=headers,
            expects=("step", "state"),
        )
        return cast("types.StepView", self._sender.send(call))

    def signal_step(
        self, id: str, step: str, body: types.SignalRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.StepView:
        """Sends a signal to a step. A signal that arrives before its step waits is kept."""
        call = build_call(
            "signal_step",
            "POST",
            "/v1/namespaces/{}/runs/{}/steps/{}/signal",
            self._sender.settings.namespace,
            id,
            step,
            body=body,
            headers=headers,
            expects=("step", "state"),
        )
        return cast("types.StepView", self._sender.send(call))

    def why(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.WhyView:
        """Explains what a run is waiting for."""
        call = build_call(
            "why",
            "GET",
            "/v1/namespaces/{}/runs/{}/why",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("state", "why", "detail"),
        )
        return cast("types.WhyView", self._sender.send(call))

    def cancel_runs(self, body: types.RunSelection, *, headers: Mapping[str, str] | None = None) -> types.SelectedRuns:
        """Cancels the runs that match a filter, a page at a time."""
        call = build_call(
            "cancel_runs",
            "POST",
            "/v1/namespaces/{}/runs:cancel",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.SelectedRuns", self._sender.send(call))

    def erase_runs(self, body: types.EraseRequest, *, headers: Mapping[str, str] | None = None) -> types.ErasedRuns:
        """Erases the data of the runs that have the given labels, and cancels the live ones, a page at a time."""
        call = build_call(
            "erase_runs",
            "POST",
            "/v1/namespaces/{}/runs:erase",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("erased", "remaining"),
        )
        return cast("types.ErasedRuns", self._sender.send(call))

    def move_runs(self, body: types.RunSelection, *, headers: Mapping[str, str] | None = None) -> types.SelectedRuns:
        """Moves the live runs that match a filter to the queue that their task has now, a page at a time."""
        call = build_call(
            "move_runs",
            "POST",
            "/v1/namespaces/{}/runs:move",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.SelectedRuns", self._sender.send(call))

    def retry_runs(self, body: types.RunSelection, *, headers: Mapping[str, str] | None = None) -> types.SelectedRuns:
        """Retries the runs that match a filter, a page at a time. Those that were already retried or purged are
        left out."""
        call = build_call(
            "retry_runs",
            "POST",
            "/v1/namespaces/{}/runs:retry",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.SelectedRuns", self._sender.send(call))

    def list_secrets(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageSecretView:
        """Lists the names of all secrets."""
        call = build_call(
            "list_secrets",
            "GET",
            "/v1/namespaces/{}/secrets",
            self._sender.settings.namespace,
            query={"consistency": consistency},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageSecretView", self._sender.send(call))

    def delete_secret(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a secret. Later attempts of tasks that reference it fail with an error that says so."""
        call = build_call(
            "delete_secret",
            "DELETE",
            "/v1/namespaces/{}/secrets/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def put_secret(
        self, name: str, body: types.PutSecret, *, headers: Mapping[str, str] | None = None
    ) -> types.SecretView:
        """Sets a secret's value. Tasks that reference it use the new value from their next attempt on."""
        call = build_call(
            "put_secret",
            "PUT",
            "/v1/namespaces/{}/secrets/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "changed_at"),
        )
        return cast("types.SecretView", self._sender.send(call))

    def list_sources(self, *, headers: Mapping[str, str] | None = None) -> types.PageSourceView:
        """Lists all sources of a namespace by name."""
        call = build_call(
            "list_sources",
            "GET",
            "/v1/namespaces/{}/sources",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageSourceView", self._sender.send(call))

    def delete_source(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a source with its position, its session at the broker, and the rejected messages that it
        keeps."""
        call = build_call(
            "delete_source",
            "DELETE",
            "/v1/namespaces/{}/sources/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def get_source(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.SourceView:
        """Reads a source with its position, its lag and its rejected messages."""
        call = build_call(
            "get_source",
            "GET",
            "/v1/namespaces/{}/sources/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("broker", "topic", "name"),
        )
        return cast("types.SourceView", self._sender.send(call))

    def put_source(
        self, name: str, body: types.SourceSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces a source. The response warns if it loses its position."""
        call = build_call(
            "put_source",
            "PUT",
            "/v1/namespaces/{}/sources/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", self._sender.send(call))

    def list_rejected(
        self,
        name: str,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageKeptMessageView:
        """Lists the rejected messages that a source keeps, oldest first."""
        call = build_call(
            "list_rejected",
            "GET",
            "/v1/namespaces/{}/sources/{}/rejected",
            self._sender.settings.namespace,
            name,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageKeptMessageView", self._sender.send(call))

    def purge_rejected(
        self, name: str, body: types.MessageSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Discards kept messages, a page at a time."""
        call = build_call(
            "purge_rejected",
            "POST",
            "/v1/namespaces/{}/sources/{}/rejected/purge",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", self._sender.send(call))

    def replay_rejected(
        self, name: str, body: types.MessageSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Reads kept messages again with the source's current definition, a page at a time."""
        call = build_call(
            "replay_rejected",
            "POST",
            "/v1/namespaces/{}/sources/{}/rejected/replay",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", self._sender.send(call))

    def seek_source(
        self, name: str, body: types.SourceSeek, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Has a source go on at another place in its stream or topic."""
        call = build_call(
            "seek_source",
            "POST",
            "/v1/namespaces/{}/sources/{}/seek",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", self._sender.send(call))

    def store_steps(self, body: types.StepsRequest, *, headers: Mapping[str, str] | None = None) -> types.StepsResponse:
        """Stores or reads the steps of the durable functions that a worker holds. Each run gets its own result. A
        step that is stored already is returned unchanged."""
        call = build_call(
            "store_steps",
            "POST",
            "/v1/namespaces/{}/steps",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.StepsResponse", self._sender.send(call))

    def list_tasks(
        self,
        *,
        prefix: str | None = None,
        state: Literal["active", "paused", "finished"] | str | None = None,
        due_after: str | datetime | None = None,
        due_before: str | datetime | None = None,
        search: str | None = None,
        failing: bool | None = None,
        label: str | Sequence[str] | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        include: Literal["status", "summary"] | str | None = None,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageTaskView:
        """Lists tasks by name."""
        call = build_call(
            "list_tasks",
            "GET",
            "/v1/namespaces/{}/tasks",
            self._sender.settings.namespace,
            query={
                "prefix": prefix,
                "state": state,
                "due_after": due_after,
                "due_before": due_before,
                "search": search,
                "failing": failing,
                "label": label,
                "limit": limit,
                "page_token": page_token,
                "include": include,
                "consistency": consistency,
            },
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageTaskView", self._sender.send(call))

    def create_task(
        self,
        body: types.TaskSpecSentBack,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Creates a task. A task without a name is addressed by its id."""
        call = build_call(
            "create_task",
            "POST",
            "/v1/namespaces/{}/tasks",
            self._sender.settings.namespace,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", self._sender.send(call))

    def delete_task(
        self,
        name: str,
        *,
        runs: Literal["keep", "cancel"] | str | None = None,
        if_match: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Deletes a task. After the response, the task fires no more. The response says whether it had fired, and
        which runs are still live."""
        call = build_call(
            "delete_task",
            "DELETE",
            "/v1/namespaces/{}/tasks/{}",
            self._sender.settings.namespace,
            name,
            query={"runs": runs},
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", self._sender.send(call))

    def get_task(
        self,
        name: str,
        *,
        include: Literal["status", "summary"] | str | None = None,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskView:
        """Reads a task."""
        call = build_call(
            "get_task",
            "GET",
            "/v1/namespaces/{}/tasks/{}",
            self._sender.settings.namespace,
            name,
            query={"include": include, "consistency": consistency},
            headers=headers,
            expects=("target", "id", "namespace"),
        )
        return cast("types.TaskView", self._sender.send(call))

    def put_task(
        self,
        name: str,
        body: types.TaskSpecSentBack,
        *,
        if_match: str | None = None,
        if_none_match: Literal["*"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Creates a task, or updates it to this definition."""
        call = build_call(
            "put_task",
            "PUT",
            "/v1/namespaces/{}/tasks/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers={"If-Match": if_match, "If-None-Match": if_none_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", self._sender.send(call))

    def list_backfills(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PageBackfillView:
        """Lists a task's latest backfills, newest first."""
        call = build_call(
            "list_backfills",
            "GET",
            "/v1/namespaces/{}/tasks/{}/backfills",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageBackfillView", self._sender.send(call))

    def start_backfill(
        self,
        name: str,
        body: types.BackfillRequest,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.BackfillView:
        """Starts runs for a task's past occurrences, oldest first and at a limited rate."""
        call = build_call(
            "start_backfill",
            "POST",
            "/v1/namespaces/{}/tasks/{}/backfills",
            self._sender.settings.namespace,
            name,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("id", "state", "from"),
        )
        return cast("types.BackfillView", self._sender.send(call))

    def preview_backfill(
        self, name: str, body: types.BackfillRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.BackfillPreview:
        """Lists the occurrences that a backfill would run, without starting it."""
        call = build_call(
            "preview_backfill",
            "POST",
            "/v1/namespaces/{}/tasks/{}/backfills/preview",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("items", "already_fired", "unknown"),
        )
        return cast("types.BackfillPreview", self._sender.send(call))

    def cancel_backfill(
        self, name: str, backfill: int, *, headers: Mapping[str, str] | None = None
    ) -> types.BackfillView:
        """Stops a backfill from starting more runs. Those that have started continue."""
        call = build_call(
            "cancel_backfill",
            "POST",
            "/v1/namespaces/{}/tasks/{}/backfills/{}/cancel",
            self._sender.settings.namespace,
            name,
            backfill,
            headers=headers,
            expects=("id", "state", "from"),
        )
        return cast("types.BackfillView", self._sender.send(call))

    def get_ledger(
        self,
        name: str,
        *,
        after: str | datetime | None = None,
        before: str | datetime | None = None,
        newest_first: bool | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.LedgerView:
        """Returns a task's ledger, oldest first: every occurrence and its outcome."""
        call = build_call(
            "get_ledger",
            "GET",
            "/v1/namespaces/{}/tasks/{}/ledger",
            self._sender.settings.namespace,
            name,
            query={
                "after": after,
                "before": before,
                "newest_first": newest_first,
                "limit": limit,
                "page_token": page_token,
            },
            headers=headers,
            expects=("task_id", "tally", "folded"),
        )
        return cast("types.LedgerView", self._sender.send(call))

    def list_matches(
        self,
        name: str,
        *,
        state: Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"]
        | str
        | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageMatchView:
        """Lists the events that wait to fire a task, and those that did not fire it and can be replayed. A page may
        be empty although another follows."""
        call = build_call(
            "list_matches",
            "GET",
            "/v1/namespaces/{}/tasks/{}/matches",
            self._sender.settings.namespace,
            name,
            query={"state": state, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageMatchView", self._sender.send(call))

    def cancel_matches(
        self, name: str, body: types.MatchSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Removes matches so that they never fire, a page at a time."""
        call = build_call(
            "cancel_matches",
            "POST",
            "/v1/namespaces/{}/tasks/{}/matches/cancel",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", self._sender.send(call))

    def replay_matches(
        self, name: str, body: types.MatchSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Gives the events that did not fire a task to its current triggers, a page at a time."""
        call = build_call(
            "replay_matches",
            "POST",
            "/v1/namespaces/{}/tasks/{}/matches/replay",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", self._sender.send(call))

    def pause_task(
        self, name: str, *, if_match: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.TaskWritten:
        """Pauses a task: its occurrences are skipped until it is resumed. A one-shot is held, and fires when it is
        resumed."""
        call = build_call(
            "pause_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/pause",
            self._sender.settings.namespace,
            name,
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", self._sender.send(call))

    def list_pauses(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PagePauseView:
        """Lists a task's latest pauses, newest first."""
        call = build_call(
            "list_pauses",
            "GET",
            "/v1/namespaces/{}/tasks/{}/pauses",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PagePauseView", self._sender.send(call))

    def preview_task(
        self,
        name: str,
        *,
        count: int | None = None,
        after: str | datetime | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Preview:
        """Lists the next occurrences of a task."""
        call = build_call(
            "preview_task",
            "GET",
            "/v1/namespaces/{}/tasks/{}/preview",
            self._sender.settings.namespace,
            name,
            query={"count": count, "after": after},
            headers=headers,
            expects=("items",),
        )
        return cast("types.Preview", self._sender.send(call))

    def purge_runs(
        self, name: str, body: types.PurgeRunsRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.PurgedRuns:
        """Removes a task's finished runs now. Dead letters stay, as does what a workflow may still undo or
        continue."""
        call = build_call(
            "purge_runs",
            "POST",
            "/v1/namespaces/{}/tasks/{}/purge",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("removed", "left", "more"),
        )
        return cast("types.PurgedRuns", self._sender.send(call))

    def resume_task(
        self,
        name: str,
        *,
        skip: bool | None = None,
        dry_run: bool | None = None,
        if_match: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Resumes a paused task with its next occurrence."""
        call = build_call(
            "resume_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/resume",
            self._sender.settings.namespace,
            name,
            query={"skip": skip, "dry_run": dry_run},
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", self._sender.send(call))

    def rollback_task(
        self,
        name: str,
        body: types.RollbackRequest,
        *,
        dry_run: bool | None = None,
        if_match: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Writes an earlier version's definition as a new version. Nothing is written if it equals the current
        one."""
        call = build_call(
            "rollback_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/rollback",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"dry_run": dry_run},
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", self._sender.send(call))

    def list_runs(
        self,
        name: str,
        *,
        state: Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"]
        | str
        | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists a task's runs, newest first."""
        call = build_call(
            "list_runs",
            "GET",
            "/v1/namespaces/{}/tasks/{}/runs",
            self._sender.settings.namespace,
            name,
            query={"state": state, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", self._sender.send(call))

    def trigger_task(
        self,
        name: str,
        body: types.TriggerRequest | None = None,
        *,
        wait: str | float | timedelta | None = None,
        idempotency_key: str | None = None,
        idempotency_ttl: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Triggered:
        """Starts a run of a task, now or after a delay, even if the task is paused."""
        call = build_call(
            "trigger_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/trigger",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"wait": wait},
            headers={"Idempotency-Key": idempotency_key, "Idempotency-TTL": idempotency_ttl, **(headers or {})},
            expects=("run", "occurrence_id"),
        )
        return cast("types.Triggered", self._sender.send(call))

    def trigger_batch(
        self,
        name: str,
        body: Iterable[Any],
        *,
        idempotency_key: str | None = None,
        idempotency_ttl: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> list[types.JobLine]:
        """Submits one job per line, in order. A line that is rejected does not affect the others."""
        call = build_call(
            "trigger_batch",
            "POST",
            "/v1/namespaces/{}/tasks/{}/trigger:batch",
            self._sender.settings.namespace,
            name,
            body=body,
            media_type="application/x-ndjson",
            headers={"Idempotency-Key": idempotency_key, "Idempotency-TTL": idempotency_ttl, **(headers or {})},
            expects="application/x-ndjson",
        )
        return cast("list[types.JobLine]", self._sender.send(call))

    def list_versions(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PageVersionInfo:
        """Lists the versions that a task's history keeps, newest first."""
        call = build_call(
            "list_versions",
            "GET",
            "/v1/namespaces/{}/tasks/{}/versions",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageVersionInfo", self._sender.send(call))

    def get_version(self, name: str, version: int, *, headers: Mapping[str, str] | None = None) -> types.VersionView:
        """Reads a version of a task, with its definition."""
        call = build_call(
            "get_version",
            "GET",
            "/v1/namespaces/{}/tasks/{}/versions/{}",
            self._sender.settings.namespace,
            name,
            version,
            headers=headers,
            expects=("version", "at", "target"),
        )
        return cast("types.VersionView", self._sender.send(call))

    def create_batch(
        self,
        body: Iterable[Any],
        *,
        mode: Literal["create", "upsert", "dry_run"] | str | None = None,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> list[types.BatchLine]:
        """Writes one task per line. By default, a line is rejected if its name is taken."""
        call = build_call(
            "create_batch",
            "POST",
            "/v1/namespaces/{}/tasks:batch",
            self._sender.settings.namespace,
            body=body,
            media_type="application/x-ndjson",
            query={"mode": mode},
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects="application/x-ndjson",
        )
        return cast("list[types.BatchLine]", self._sender.send(call))

    def delete_tasks(self, body: types.DeleteTasks, *, headers: Mapping[str, str] | None = None) -> types.DeletedTasks:
        """Deletes up to 10,000 tasks. With `cancel_runs`, none of their runs starts while those of the others are
        cancelled."""
        call = build_call(
            "delete_tasks",
            "POST",
            "/v1/namespaces/{}/tasks:delete",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("items",),
        )
        return cast("types.DeletedTasks", self._sender.send(call))

    def sync_tasks(self, body: types.SyncRequest, *, headers: Mapping[str, str] | None = None) -> types.Synced:
        """Makes the namespace's tasks match an app's code. It also needs the permission `read`. Several callers may
        sync at once, and a sync that has failed halfway is completed by its repeat."""
        call = build_call(
            "sync_tasks",
            "POST",
            "/v1/namespaces/{}/tasks:sync",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("tasks", "warnings"),
        )
        return cast("types.Synced", self._sender.send(call))

    def list_workers(
        self, *, limit: int | None = None, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageWorkerView:
        """Lists the workers that have made a claim, by name."""
        call = build_call(
            "list_workers",
            "GET",
            "/v1/namespaces/{}/workers",
            self._sender.settings.namespace,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageWorkerView", self._sender.send(call))

    def forget_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Forgets a worker that is lost or has signed off, so that broadcasts and alerts no longer name it."""
        call = build_call(
            "forget_worker",
            "DELETE",
            "/v1/namespaces/{}/workers/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        self._sender.send(call)

    def drain_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.WorkerView:
        """Drains a worker: it gets no new runs, and is told to exit after finishing the runs that it holds."""
        call = build_call(
            "drain_worker",
            "POST",
            "/v1/namespaces/{}/workers/{}/drain",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "state", "since"),
        )
        return cast("types.WorkerView", self._sender.send(call))

    def report_machine(
        self, name: str, body: types.MachineReport, *, headers: Mapping[str, str] | None = None
    ) -> types.MachineStatus:
        """Reports that a worker is a machine with a lasting name, or signs it off."""
        call = build_call(
            "report_machine",
            "PUT",
            "/v1/namespaces/{}/workers/{}/machine",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("order",),
        )
        return cast("types.MachineStatus", self._sender.send(call))

    def pause_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.WorkerView:
        """Pauses a worker: it gets no new runs until it is resumed."""
        call = build_call(
            "pause_worker",
            "POST",
            "/v1/namespaces/{}/workers/{}/pause",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "state", "since"),
        )
        return cast("types.WorkerView", self._sender.send(call))

    def resume_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.WorkerView:
        """Resumes a worker, so that it can claim runs again."""
        call = build_call(
            "resume_worker",
            "POST",
            "/v1/namespaces/{}/workers/{}/resume",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "state", "since"),
        )
        return cast("types.WorkerView", self._sender.send(call))

    def list_roles(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRoleView:
        """Lists all roles with their permissions."""
        call = build_call(
            "list_roles", "GET", "/v1/roles", query={"consistency": consistency}, headers=headers, expects=("items",)
        )
        return cast("types.PageRoleView", self._sender.send(call))

    def delete_role(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a role that no token has."""
        call = build_call("delete_role", "DELETE", "/v1/roles/{}", name, headers=headers, expects=None)
        self._sender.send(call)

    def put_role(
        self, name: str, body: types.PutRoleSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.RoleView:
        """Creates a role or replaces its permissions. The change applies at once to every caller with the role."""
        call = build_call(
            "put_role", "PUT", "/v1/roles/{}", name, body=body, headers=headers, expects=("name", "rights", "built_in")
        )
        return cast("types.RoleView", self._sender.send(call))

    def sign_out(self, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes the cookies. The token stays valid, and a provider's refresh token is revoked."""
        call = build_call("sign_out", "DELETE", "/v1/session", headers=headers, expects=None)
        self._sender.send(call)

    def get_session(self, *, namespace: str | None = None, headers: Mapping[str, str] | None = None) -> types.Session:
        """Returns the caller's name and permissions."""
        call = build_call(
            "get_session",
            "GET",
            "/v1/session",
            query={"namespace": namespace},
            headers=headers,
            expects=("name", "node", "authentication"),
        )
        return cast("types.Session", self._sender.send(call))

    def sign_in(self, *, headers: Mapping[str, str] | None = None) -> None:
        """Stores the request's bearer token in a cookie. The cookie counts only in requests with a `Campanile-
        Session` header."""
        call = build_call("sign_in", "POST", "/v1/session", headers=headers, expects=None)
        self._sender.send(call)

    def finish_sign_in(
        self, body: types.FinishSignIn, *, headers: Mapping[str, str] | None = None
    ) -> types.SignInRedirect:
        """Ends a sign-in with the provider's answer, and sets the session's cookies. It needs a `Campanile-Session`
        header."""
        call = build_call("finish_sign_in", "POST", "/v1/session:finish", body=body, headers=headers, expects=("url",))
        return cast("types.SignInRedirect", self._sender.send(call))

    def list_sign_in_providers(self, *, headers: Mapping[str, str] | None = None) -> types.PageSignInProvider:
        """Lists the identity providers at which people sign in to the console."""
        call = build_call("list_sign_in_providers", "GET", "/v1/session:providers", headers=headers, expects=("items",))
        return cast("types.PageSignInProvider", self._sender.send(call))

    def renew_session(self, *, headers: Mapping[str, str] | None = None) -> None:
        """Gets a new ID token from the provider at which the browser has signed in. It needs a `Campanile-Session`
        header."""
        call = build_call("renew_session", "POST", "/v1/session:renew", headers=headers, expects=None)
        self._sender.send(call)

    def start_sign_in(
        self, body: types.StartSignIn, *, headers: Mapping[str, str] | None = None
    ) -> types.SignInRedirect:
        """Begins a browser's sign-in at an identity provider."""
        call = build_call("start_sign_in", "POST", "/v1/session:start", body=body, headers=headers, expects=("url",))
        return cast("types.SignInRedirect", self._sender.send(call))

    def revoke_tokens_made_by(self, *, made_by: str, headers: Mapping[str, str] | None = None) -> types.PageTokenView:
        """Revokes the tokens that a caller created, and the tokens created with those."""
        call = build_call(
            "revoke_tokens_made_by",
            "DELETE",
            "/v1/tokens",
            query={"made_by": made_by},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageTokenView", self._sender.send(call))

    def list_tokens(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageTokenView:
        """Lists all tokens by name. Their secrets are not stored, so they are never returned."""
        call = build_call(
            "list_tokens", "GET", "/v1/tokens", query={"consistency": consistency}, headers=headers, expects=("items",)
        )
        return cast("types.PageTokenView", self._sender.send(call))

    def create_token(self, body: types.CreateToken, *, headers: Mapping[str, str] | None = None) -> types.TokenCreated:
        """Creates a token. Only this response contains its secret."""
        call = build_call(
            "create_token", "POST", "/v1/tokens", body=body, headers=headers, expects=("name", "grants", "created_at")
        )
        return cast("types.TokenCreated", self._sender.send(call))

    def revoke_token(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Revokes a token. After the response, no write with this token succeeds."""
        call = build_call("revoke_token", "DELETE", "/v1/tokens/{}", name, headers=headers, expects=None)
        self._sender.send(call)

    def get_token(
        self,
        name: str,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TokenView:
        """Reads a token."""
        call = build_call(
            "get_token",
            "GET",
            "/v1/tokens/{}",
            name,
            query={"consistency": consistency},
            headers=headers,
            expects=("name", "grants", "created_at"),
        )
        return cast("types.TokenView", self._sender.send(call))

    def replace_file_token(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.TokenCreated:
        """Replaces the secret of a token from the nodes' token files. Only this response contains the new secret.
        The old secret stops working on every node."""
        call = build_call(
            "replace_file_token",
            "POST",
            "/v1/tokens/{}/replace",
            name,
            headers=headers,
            expects=("name", "grants", "created_at"),
        )
        return cast("types.TokenCreated", self._sender.send(call))

    def whoami(self, *, headers: Mapping[str, str] | None = None) -> types.Whoami:
        """Returns the caller's identity and permissions."""
        call = build_call("whoami", "GET", "/v1/whoami", headers=headers, expects=("name", "grants"))
        return cast("types.Whoami", self._sender.send(call))


class AsyncOperations:
    def __init__(self, sender: AsyncSender) -> None:
        self._sender = sender

    async def list_audit(
        self,
        *,
        by: str | None = None,
        namespace: str | None = None,
        to: str | None = None,
        after: str | datetime | None = None,
        before: str | datetime | None = None,
        refused: bool | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.AuditPage:
        """Lists the audit log, newest first: who did what, and which requests were denied."""
        call = build_call(
            "list_audit",
            "GET",
            "/v1/audit",
            query={
                "by": by,
                "namespace": namespace,
                "to": to,
                "after": after,
                "before": before,
                "refused": refused,
                "limit": limit,
                "page_token": page_token,
                "consistency": consistency,
            },
            headers=headers,
            expects=("items",),
        )
        return cast("types.AuditPage", await self._sender.send(call))

    async def list_brokers(self, *, headers: Mapping[str, str] | None = None) -> types.PageBrokerView:
        """Lists all brokers by name."""
        call = build_call("list_brokers", "GET", "/v1/brokers", headers=headers, expects=("items",))
        return cast("types.PageBrokerView", await self._sender.send(call))

    async def delete_broker(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a broker that no source reads from. Runs that publish to it fail from then on."""
        call = build_call("delete_broker", "DELETE", "/v1/brokers/{}", name, headers=headers, expects=None)
        await self._sender.send(call)

    async def get_broker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.BrokerView:
        """Reads a broker."""
        call = build_call("get_broker", "GET", "/v1/brokers/{}", name, headers=headers, expects=("kind", "url", "name"))
        return cast("types.BrokerView", await self._sender.send(call))

    async def put_broker(
        self, name: str, body: types.BrokerSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces a broker. Its sources connect again."""
        call = build_call(
            "put_broker", "PUT", "/v1/brokers/{}", name, body=body, headers=headers, expects=("name", "change")
        )
        return cast("types.Written", await self._sender.send(call))

    async def get_cluster(self, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Returns this node's view of the cluster. Works without a leader."""
        call = build_call("get_cluster", "GET", "/v1/cluster", headers=headers, expects=("cluster_id", "node", "term"))
        return cast("types.ClusterView", await self._sender.send(call))

    async def get_digest(self, *, headers: Mapping[str, str] | None = None) -> types.DigestView:
        """Returns a digest of this node's replicated state, with its applied index. All nodes have the same digest
        at the same index."""
        call = build_call("get_digest", "GET", "/v1/cluster/digest", headers=headers, expects=("index", "digest"))
        return cast("types.DigestView", await self._sender.send(call))

    async def open_dump(self, *, headers: Mapping[str, str] | None = None) -> types.Dump:
        """Opens a dump: the whole state at one log index, which only the responding node can serve."""
        call = build_call(
            "open_dump", "POST", "/v1/cluster/dumps", headers=headers, expects=("id", "cluster_id", "index")
        )
        return cast("types.Dump", await self._sender.send(call))

    async def close_dump(self, id: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Closes a dump."""
        call = build_call("close_dump", "DELETE", "/v1/cluster/dumps/{}", id, headers=headers, expects=None)
        await self._sender.send(call)

    async def read_dump(
        self, id: str, *, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> bytes:
        """Reads a page of a dump, in the binary format of backups."""
        call = build_call(
            "read_dump",
            "GET",
            "/v1/cluster/dumps/{}",
            id,
            query={"page_token": page_token},
            headers=headers,
            expects="application/octet-stream",
        )
        return cast("bytes", await self._sender.send(call))

    async def transfer_leader(
        self, body: types.TransferLeader, *, headers: Mapping[str, str] | None = None
    ) -> types.ClusterView:
        """Transfers leadership to another voter."""
        call = build_call(
            "transfer_leader",
            "POST",
            "/v1/cluster/leader",
            body=body,
            headers=headers,
            expects=("cluster_id", "node", "term"),
        )
        return cast("types.ClusterView", await self._sender.send(call))

    async def get_load(self, *, headers: Mapping[str, str] | None = None) -> types.PageNodeLoad:
        """Returns the recent load and the disk space of every node. Works without a leader."""
        call = build_call("get_load", "GET", "/v1/cluster/load", headers=headers, expects=("items",))
        return cast("types.PageNodeLoad", await self._sender.send(call))

    async def add_node(self, body: types.AddNode, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Adds a node. It receives the log as a learner and then becomes a voter, unless the request keeps it a
        learner."""
        call = build_call(
            "add_node", "POST", "/v1/cluster/nodes", body=body, headers=headers, expects=("cluster_id", "node", "term")
        )
        return cast("types.ClusterView", await self._sender.send(call))

    async def remove_node(self, id: int, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Removes a node. Its id is never used again."""
        call = build_call(
            "remove_node", "DELETE", "/v1/cluster/nodes/{}", id, headers=headers, expects=("cluster_id", "node", "term")
        )
        return cast("types.ClusterView", await self._sender.send(call))

    async def resume_cluster(self, *, headers: Mapping[str, str] | None = None) -> types.ClusterView:
        """Starts the firing of a cluster that was restored. Changes nothing in any other cluster."""
        call = build_call(
            "resume_cluster", "POST", "/v1/cluster/resume", headers=headers, expects=("cluster_id", "node", "term")
        )
        return cast("types.ClusterView", await self._sender.send(call))

    async def preview_resume(self, *, headers: Mapping[str, str] | None = None) -> types.ResumePreview:
        """Lists what a resume would fire, start, let expire and undo now. Changes nothing."""
        call = build_call(
            "preview_resume",
            "GET",
            "/v1/cluster/resume/preview",
            headers=headers,
            expects=("held", "items", "unlisted"),
        )
        return cast("types.ResumePreview", await self._sender.send(call))

    async def get_shards(self, *, headers: Mapping[str, str] | None = None) -> types.ShardMap:
        """Returns the owner of every shard, as this node knows it. Works without a leader."""
        call = build_call("get_shards", "GET", "/v1/cluster/shards", headers=headers, expects=("owners",))
        return cast("types.ShardMap", await self._sender.send(call))

    async def list_storage(
        self, *, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageTaskStorage:
        """Counts the stored bytes by task, a part of the state at a time. A task can be on many pages."""
        call = build_call(
            "list_storage",
            "GET",
            "/v1/cluster/storage",
            query={"page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageTaskStorage", await self._sender.send(call))

    async def list_namespaces(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Namespaces:
        """Lists the namespaces that the caller may read, by name."""
        call = build_call(
            "list_namespaces",
            "GET",
            "/v1/namespaces",
            query={"consistency": consistency},
            headers=headers,
            expects=("items",),
        )
        return cast("types.Namespaces", await self._sender.send(call))

    async def delete_namespace(
        self, ns: str, *, force: bool | None = None, headers: Mapping[str, str] | None = None
    ) -> None:
        """Deletes an empty namespace. With `force`, also deletes everything in it."""
        call = build_call(
            "delete_namespace", "DELETE", "/v1/namespaces/{}", ns, query={"force": force}, headers=headers, expects=None
        )
        await self._sender.send(call)

    async def get_namespace(
        self,
        ns: str,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.NamespaceView:
        """Reads a namespace."""
        call = build_call(
            "get_namespace",
            "GET",
            "/v1/namespaces/{}",
            ns,
            query={"consistency": consistency},
            headers=headers,
            expects=("name", "state", "tasks"),
        )
        return cast("types.NamespaceView", await self._sender.send(call))

    async def create_namespace(
        self, ns: str, body: types.PutNamespaceSentBack | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.NamespaceView:
        """Creates a namespace if it does not exist, and sets its quota and the networks that its webhooks may
        reach."""
        call = build_call(
            "create_namespace",
            "PUT",
            "/v1/namespaces/{}",
            ns,
            body=body,
            headers=headers,
            expects=("name", "state", "tasks"),
        )
        return cast("types.NamespaceView", await self._sender.send(call))

    async def list_alerts(self, *, headers: Mapping[str, str] | None = None) -> types.PageAlertRuleView:
        """Lists all alert rules by name, each with its first alerts."""
        call = build_call(
            "list_alerts",
            "GET",
            "/v1/namespaces/{}/alerts",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageAlertRuleView", await self._sender.send(call))

    async def delete_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes an alert rule with its alerts. No notification is sent for them."""
        call = build_call(
            "delete_alert",
            "DELETE",
            "/v1/namespaces/{}/alerts/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def get_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.AlertRuleView:
        """Reads an alert rule, with all its alerts that are firing."""
        call = build_call(
            "get_alert",
            "GET",
            "/v1/namespaces/{}/alerts/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("when", "name", "firing"),
        )
        return cast("types.AlertRuleView", await self._sender.send(call))

    async def put_alert(
        self, name: str, body: types.AlertSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces an alert rule."""
        call = build_call(
            "put_alert",
            "PUT",
            "/v1/namespaces/{}/alerts/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", await self._sender.send(call))

    async def unsilence_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.AlertRuleView:
        """Ends the silence of an alert rule."""
        call = build_call(
            "unsilence_alert",
            "DELETE",
            "/v1/namespaces/{}/alerts/{}/silence",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("when", "name", "firing"),
        )
        return cast("types.AlertRuleView", await self._sender.send(call))

    async def silence_alert(
        self, name: str, body: types.Silence, *, headers: Mapping[str, str] | None = None
    ) -> types.AlertRuleView:
        """Silences an alert rule. An alert that fires meanwhile is announced when the silence ends, if it is still
        firing."""
        call = build_call(
            "silence_alert",
            "POST",
            "/v1/namespaces/{}/alerts/{}/silence",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("when", "name", "firing"),
        )
        return cast("types.AlertRuleView", await self._sender.send(call))

    async def test_alert(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.AlertTest:
        """Sends a test notification to the rule's receiver, and answers with the result."""
        call = build_call(
            "test_alert",
            "POST",
            "/v1/namespaces/{}/alerts/{}/test",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("delivered",),
        )
        return cast("types.AlertTest", await self._sender.send(call))

    async def list_approvals(
        self,
        *,
        task: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageApprovalView:
        """Lists the steps that wait for a signal, oldest run first."""
        call = build_call(
            "list_approvals",
            "GET",
            "/v1/namespaces/{}/approvals",
            self._sender.settings.namespace,
            query={"task": task, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageApprovalView", await self._sender.send(call))

    async def list_calendars(
        self,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        include: Literal["titles"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageCalendarView:
        """Lists calendars by name."""
        call = build_call(
            "list_calendars",
            "GET",
            "/v1/namespaces/{}/calendars",
            self._sender.settings.namespace,
            query={"limit": limit, "page_token": page_token, "include": include},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageCalendarView", await self._sender.send(call))

    async def delete_calendar(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a calendar that no task uses."""
        call = build_call(
            "delete_calendar",
            "DELETE",
            "/v1/namespaces/{}/calendars/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def get_calendar(
        self, name: str, *, include: Literal["titles"] | str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.CalendarView:
        """Reads a calendar."""
        call = build_call(
            "get_calendar",
            "GET",
            "/v1/namespaces/{}/calendars/{}",
            self._sender.settings.namespace,
            name,
            query={"include": include},
            headers=headers,
            expects=("name", "version", "updated_at"),
        )
        return cast("types.CalendarView", await self._sender.send(call))

    async def put_calendar(
        self,
        name: str,
        body: types.CalendarSpecSentBack,
        *,
        dry_run: bool | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.CalendarWritten:
        """Creates or replaces a calendar. After the response, every occurrence is decided by the new definition."""
        call = build_call(
            "put_calendar",
            "PUT",
            "/v1/namespaces/{}/calendars/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"dry_run": dry_run},
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.CalendarWritten", await self._sender.send(call))

    async def claim(self, body: types.ClaimRequest, *, headers: Mapping[str, str] | None = None) -> types.Claimed:
        """Claims waiting runs from a worker's queues. If there are none, waits up to `wait` for some."""
        call = build_call(
            "claim",
            "POST",
            "/v1/namespaces/{}/claims",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs", "beat_within"),
        )
        return cast("types.Claimed", await self._sender.send(call))

    async def list_events(
        self,
        *,
        type: str | None = None,
        source: str | None = None,
        from_: int | None = None,
        wait: str | float | timedelta | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.CloudEventPage:
        """Lists the events of the namespace's window, newest first. With `from` it lists them oldest first, and
        with `Accept: text/event-stream` it streams them."""
        call = build_call(
            "list_events",
            "GET",
            "/v1/namespaces/{}/cloudevents",
            self._sender.settings.namespace,
            query={
                "type": type,
                "source": source,
                "from": from_,
                "wait": wait,
                "limit": limit,
                "page_token": page_token,
            },
            headers=headers,
            expects=("items", "next", "inbox"),
        )
        return cast("types.CloudEventPage", await self._sender.send(call))

    async def send_events(
        self, body: list[types.CloudEvent], *, headers: Mapping[str, str] | None = None
    ) -> types.EventResults:
        """Sends events, in the binary, structured or batch mode of CloudEvents. A bad event of a batch is refused
        alone."""
        call = build_call(
            "send_events",
            "POST",
            "/v1/namespaces/{}/cloudevents",
            self._sender.settings.namespace,
            body=body,
            media_type="application/cloudevents-batch+json",
            headers=headers,
            expects=("results",),
        )
        return cast("types.EventResults", await self._sender.send(call))

    async def list_event_matches(
        self,
        number: int,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageEventMatch:
        """Lists the tasks whose triggers have an event's type, each with its run or with why it has none. A page
        may be empty although another follows."""
        call = build_call(
            "list_event_matches",
            "GET",
            "/v1/namespaces/{}/cloudevents/{}/matches",
            self._sender.settings.namespace,
            number,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageEventMatch", await self._sender.send(call))

    async def complete(
        self, body: types.CompleteRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.Completed:
        """Reports how runs ended. Each run gets its own result. A repeated completion gets the same result as the
        first."""
        call = build_call(
            "complete",
            "POST",
            "/v1/namespaces/{}/completions",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.Completed", await self._sender.send(call))

    async def run_events(
        self,
        *,
        after: str | None = None,
        task: str | None = None,
        state: Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"]
        | str
        | None = None,
        wait: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.RunEventPage:
        """Returns the next page of run events, or streams them with `Accept: text/event-stream`."""
        call = build_call(
            "run_events",
            "GET",
            "/v1/namespaces/{}/events",
            self._sender.settings.namespace,
            query={"after": after, "task": task, "state": state, "wait": wait},
            headers=headers,
            expects=("items", "next"),
        )
        return cast("types.RunEventPage", await self._sender.send(call))

    async def list_findings(
        self, *, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageFinding:
        """Lists what keeps the namespace's definitions from working. A page may be empty although others follow."""
        call = build_call(
            "list_findings",
            "GET",
            "/v1/namespaces/{}/findings",
            self._sender.settings.namespace,
            query={"page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageFinding", await self._sender.send(call))

    async def forecast(
        self,
        *,
        within: str | float | timedelta | None = None,
        label: str | Sequence[str] | None = None,
        limit: int | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Forecast:
        """Lists and counts the occurrences of active tasks that are due next."""
        call = build_call(
            "forecast",
            "GET",
            "/v1/namespaces/{}/forecast",
            self._sender.settings.namespace,
            query={"within": within, "label": label, "limit": limit},
            headers=headers,
            expects=("until", "total", "items"),
        )
        return cast("types.Forecast", await self._sender.send(call))

    async def beat(self, body: types.BeatRequest, *, headers: Mapping[str, str] | None = None) -> types.Beaten:
        """Renews a worker's leases (heartbeat), and reports the runs that it has lost. Each run gets its own
        result."""
        call = build_call(
            "beat",
            "POST",
            "/v1/namespaces/{}/heartbeats",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.Beaten", await self._sender.send(call))

    async def list_hooks(self, *, headers: Mapping[str, str] | None = None) -> types.PageHookView:
        """Lists all hooks by name."""
        call = build_call(
            "list_hooks",
            "GET",
            "/v1/namespaces/{}/hooks",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageHookView", await self._sender.send(call))

    async def delete_hook(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a hook."""
        call = build_call(
            "delete_hook",
            "DELETE",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def get_hook(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.HookView:
        """Reads a hook, with what became of its requests."""
        call = build_call(
            "get_hook",
            "GET",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("type", "secret", "name"),
        )
        return cast("types.HookView", await self._sender.send(call))

    async def receive_hook(
        self, name: str, body: Mapping[str, Any], *, headers: Mapping[str, str] | None = None
    ) -> types.EventResults:
        """Receives a signed webhook. The query is ignored, because senders may add their own. A hook for Slack
        answers 200 with text instead."""
        call = build_call(
            "receive_hook",
            "POST",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("results",),
        )
        return cast("types.EventResults", await self._sender.send(call))

    async def put_hook(
        self, name: str, body: types.HookSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces a hook. A `POST` to the same path needs no token, and becomes an event if its
        signature holds."""
        call = build_call(
            "put_hook",
            "PUT",
            "/v1/namespaces/{}/hooks/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", await self._sender.send(call))

    async def append_logs(
        self, body: types.AppendLogsRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.LogsAppended:
        """Adds lines to the logs of a worker's runs. Each run gets its own result. Logs are not replicated."""
        call = build_call(
            "append_logs",
            "POST",
            "/v1/namespaces/{}/logs",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.LogsAppended", await self._sender.send(call))

    async def list_outages(self, *, headers: Mapping[str, str] | None = None) -> types.PageOutage:
        """Lists the latest times in which the cluster decided nothing although a task was due, newest first."""
        call = build_call(
            "list_outages",
            "GET",
            "/v1/namespaces/{}/outages",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageOutage", await self._sender.send(call))

    async def list_plugins(self, *, headers: Mapping[str, str] | None = None) -> types.PagePluginView:
        """Lists all plug-ins by name."""
        call = build_call(
            "list_plugins",
            "GET",
            "/v1/namespaces/{}/plugins",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PagePluginView", await self._sender.send(call))

    async def delete_plugin(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes all versions of a plug-in, and its hooks."""
        call = build_call(
            "delete_plugin",
            "DELETE",
            "/v1/namespaces/{}/plugins/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def get_plugin(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PluginView:
        """Reads the versions of a plug-in, without their modules."""
        call = build_call(
            "get_plugin",
            "GET",
            "/v1/namespaces/{}/plugins/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "versions"),
        )
        return cast("types.PluginView", await self._sender.send(call))

    async def put_plugin(
        self, name: str, body: types.PluginSpec, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Installs a version of a plug-in, and makes it the current version. Changing its hooks also needs
        `write`."""
        call = build_call(
            "put_plugin",
            "PUT",
            "/v1/namespaces/{}/plugins/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", await self._sender.send(call))

    async def preview(
        self,
        body: types.TaskSpecSentBack,
        *,
        count: int | None = None,
        after: str | datetime | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Preview:
        """Lists the next occurrences that a definition would have, without storing it."""
        call = build_call(
            "preview",
            "POST",
            "/v1/namespaces/{}/preview",
            self._sender.settings.namespace,
            body=body,
            query={"count": count, "after": after},
            headers=headers,
            expects=("items",),
        )
        return cast("types.Preview", await self._sender.send(call))

    async def list_queues(
        self, *, include: Literal["age"] | str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageQueueView:
        """Lists all queues by name."""
        call = build_call(
            "list_queues",
            "GET",
            "/v1/namespaces/{}/queues",
            self._sender.settings.namespace,
            query={"include": include},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageQueueView", await self._sender.send(call))

    async def delete_queue(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a queue that has no waiting or leased runs."""
        call = build_call(
            "delete_queue",
            "DELETE",
            "/v1/namespaces/{}/queues/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def get_queue(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.QueueView:
        """Reads a queue."""
        call = build_call(
            "get_queue",
            "GET",
            "/v1/namespaces/{}/queues/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "paused", "created_at"),
        )
        return cast("types.QueueView", await self._sender.send(call))

    async def put_queue(
        self,
        name: str,
        body: types.QueueSettingsSentBack,
        *,
        set: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.QueueView:
        """Creates a queue or replaces its settings. Omitted settings take their defaults, but without `paused` a
        pause stays."""
        call = build_call(
            "put_queue",
            "PUT",
            "/v1/namespaces/{}/queues/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"set": set},
            headers=headers,
            expects=("name", "paused", "created_at"),
        )
        return cast("types.QueueView", await self._sender.send(call))

    async def list_dead(
        self,
        name: str,
        *,
        task: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists a queue's dead letters (runs that failed permanently), oldest first."""
        call = build_call(
            "list_dead",
            "GET",
            "/v1/namespaces/{}/queues/{}/dead",
            self._sender.settings.namespace,
            name,
            query={"task": task, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", await self._sender.send(call))

    async def purge_dead(
        self, name: str, body: types.PurgeRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.DeadAnswer:
        """Removes runs from the dead letters. The runs stay readable for as long as their task's retention
        allows."""
        call = build_call(
            "purge_dead",
            "POST",
            "/v1/namespaces/{}/queues/{}/dead/purge",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("runs", "more"),
        )
        return cast("types.DeadAnswer", await self._sender.send(call))

    async def replay_dead(
        self,
        name: str,
        body: types.DeadRequest | None = None,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.DeadAnswer:
        """Replays dead letters as new runs."""
        call = build_call(
            "replay_dead",
            "POST",
            "/v1/namespaces/{}/queues/{}/dead/replay",
            self._sender.settings.namespace,
            name,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("runs", "more"),
        )
        return cast("types.DeadAnswer", await self._sender.send(call))

    async def list_queued(
        self,
        name: str,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists a queue's waiting and leased runs, oldest first."""
        call = build_call(
            "list_queued",
            "GET",
            "/v1/namespaces/{}/queues/{}/runs",
            self._sender.settings.namespace,
            name,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", await self._sender.send(call))

    async def count_runs(
        self, *, since: str | datetime | timedelta | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageRunCounts:
        """Counts the runs that ended in each minute of the last day, oldest first. Minutes in which none ended are
        left out."""
        call = build_call(
            "count_runs",
            "GET",
            "/v1/namespaces/{}/run-counts",
            self._sender.settings.namespace,
            query={"since": since},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunCounts", await self._sender.send(call))

    async def find_runs(
        self,
        *,
        state: str | None = None,
        since: str | datetime | timedelta | None = None,
        until: str | datetime | None = None,
        label: str | Sequence[str] | None = None,
        run_label: str | Sequence[str] | None = None,
        task: str | None = None,
        delayed: bool | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists the runs of all tasks, newest first: by when they ended or, while they are live, when they were
        created. With `run_label`, always by the latter. Steps and parts are left out."""
        call = build_call(
            "find_runs",
            "GET",
            "/v1/namespaces/{}/runs",
            self._sender.settings.namespace,
            query={
                "state": state,
                "since": since,
                "until": until,
                "label": label,
                "run_label": run_label,
                "task": task,
                "delayed": delayed,
                "limit": limit,
                "page_token": page_token,
            },
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", await self._sender.send(call))

    async def get_run(
        self, id: str, *, wait: str | float | timedelta | None = None, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Reads a run."""
        call = build_call(
            "get_run",
            "GET",
            "/v1/namespaces/{}/runs/{}",
            self._sender.settings.namespace,
            id,
            query={"wait": wait},
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def cancel_run(
        self,
        id: str,
        *,
        grace: str | float | timedelta | None = None,
        force: bool | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.RunView:
        """Cancels a run. An attempt that was already sent cannot be recalled, but its result is rejected."""
        call = build_call(
            "cancel_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/cancel",
            self._sender.settings.namespace,
            id,
            query={"grace": grace, "force": force},
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def run_logs(
        self,
        id: str,
        *,
        attempt: int | None = None,
        from_: int | None = None,
        wait: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.RunLog:
        """Returns the log of a run's attempt. With `Accept: text/event-stream`, streams it until the attempt
        ends."""
        call = build_call(
            "run_logs",
            "GET",
            "/v1/namespaces/{}/runs/{}/logs",
            self._sender.settings.namespace,
            id,
            query={"attempt": attempt, "from": from_, "wait": wait},
            headers=headers,
            expects=("node", "attempt", "ended"),
        )
        return cast("types.RunLog", await self._sender.send(call))

    async def run_parts(
        self,
        id: str,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists the parts of a fanned-out run in order, each with its output. A page may be shorter if outputs are
        large."""
        call = build_call(
            "run_parts",
            "GET",
            "/v1/namespaces/{}/runs/{}/parts",
            self._sender.settings.namespace,
            id,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", await self._sender.send(call))

    async def pause_run(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.RunView:
        """Pauses a workflow run: its running steps may end, and nothing new starts in it or in its child
        workflows."""
        call = build_call(
            "pause_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/pause",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def prioritize_run(
        self, id: str, body: types.PriorityRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Sets the priority of a waiting run."""
        call = build_call(
            "prioritize_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/priority",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def reschedule_run(
        self, id: str, body: types.RescheduleRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Changes when a delayed job is due."""
        call = build_call(
            "reschedule_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/reschedule",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def resume_run(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.RunView:
        """Resumes a paused workflow run."""
        call = build_call(
            "resume_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/resume",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def retry_run(
        self,
        id: str,
        body: types.RetryRequest | None = None,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Triggered:
        """Retries a finished run as a new run of the task's current definition. A payload in the request replaces
        the original one."""
        call = build_call(
            "retry_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/retry",
            self._sender.settings.namespace,
            id,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("run", "occurrence_id"),
        )
        return cast("types.Triggered", await self._sender.send(call))

    async def retry_run_now(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.RunView:
        """Starts the next attempt of a run that is waiting to retry. No new run is created."""
        call = build_call(
            "retry_run_now",
            "POST",
            "/v1/namespaces/{}/runs/{}/retry-now",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def plan_retry(
        self, id: str, body: types.RetryRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.RetryPlan:
        """Returns what the retry of a finished run would do with each step or part. Changes nothing."""
        call = build_call(
            "plan_retry",
            "POST",
            "/v1/namespaces/{}/runs/{}/retry-plan",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("steps",),
        )
        return cast("types.RetryPlan", await self._sender.send(call))

    async def settle_run(
        self, id: str, body: types.SettleRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.RunView:
        """Records whether the work of a finished run, of a step or of an undo had its effect."""
        call = build_call(
            "settle_run",
            "POST",
            "/v1/namespaces/{}/runs/{}/settle",
            self._sender.settings.namespace,
            id,
            body=body,
            headers=headers,
            expects=("id", "occurrence_id", "task_id"),
        )
        return cast("types.RunView", await self._sender.send(call))

    async def list_steps(
        self,
        id: str,
        *,
        step: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageStepView:
        """Lists the steps of a workflow run in the order of their definition, followed by its `finally` steps."""
        call = build_call(
            "list_steps",
            "GET",
            "/v1/namespaces/{}/runs/{}/steps",
            self._sender.settings.namespace,
            id,
            query={"step": step, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageStepView", await self._sender.send(call))

    async def reject_step(
        self, id: str, step: str, body: types.RejectRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.StepView:
        """Rejects a step that takes a signal, which fails it and stops its run, also before the step waits."""
        call = build_call(
            "reject_step",
            "POST",
            "/v1/namespaces/{}/runs/{}/steps/{}/reject",
            self._sender.settings.namespace,
            id,
            step,
            body=body,
            headers=headers,
            expects=("step", "state"),
        )
        return cast("types.StepView", await self._sender.send(call))

    async def signal_step(
        self, id: str, step: str, body: types.SignalRequest | None = None, *, headers: Mapping[str, str] | None = None
    ) -> types.StepView:
        """Sends a signal to a step. A signal that arrives before its step waits is kept."""
        call = build_call(
            "signal_step",
            "POST",
            "/v1/namespaces/{}/runs/{}/steps/{}/signal",
            self._sender.settings.namespace,
            id,
            step,
            body=body,
            headers=headers,
            expects=("step", "state"),
        )
        return cast("types.StepView", await self._sender.send(call))

    async def why(self, id: str, *, headers: Mapping[str, str] | None = None) -> types.WhyView:
        """Explains what a run is waiting for."""
        call = build_call(
            "why",
            "GET",
            "/v1/namespaces/{}/runs/{}/why",
            self._sender.settings.namespace,
            id,
            headers=headers,
            expects=("state", "why", "detail"),
        )
        return cast("types.WhyView", await self._sender.send(call))

    async def cancel_runs(
        self, body: types.RunSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.SelectedRuns:
        """Cancels the runs that match a filter, a page at a time."""
        call = build_call(
            "cancel_runs",
            "POST",
            "/v1/namespaces/{}/runs:cancel",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.SelectedRuns", await self._sender.send(call))

    async def erase_runs(
        self, body: types.EraseRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.ErasedRuns:
        """Erases the data of the runs that have the given labels, and cancels the live ones, a page at a time."""
        call = build_call(
            "erase_runs",
            "POST",
            "/v1/namespaces/{}/runs:erase",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("erased", "remaining"),
        )
        return cast("types.ErasedRuns", await self._sender.send(call))

    async def move_runs(
        self, body: types.RunSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.SelectedRuns:
        """Moves the live runs that match a filter to the queue that their task has now, a page at a time."""
        call = build_call(
            "move_runs",
            "POST",
            "/v1/namespaces/{}/runs:move",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.SelectedRuns", await self._sender.send(call))

    async def retry_runs(
        self, body: types.RunSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.SelectedRuns:
        """Retries the runs that match a filter, a page at a time. Those that were already retried or purged are
        left out."""
        call = build_call(
            "retry_runs",
            "POST",
            "/v1/namespaces/{}/runs:retry",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.SelectedRuns", await self._sender.send(call))

    async def list_secrets(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageSecretView:
        """Lists the names of all secrets."""
        call = build_call(
            "list_secrets",
            "GET",
            "/v1/namespaces/{}/secrets",
            self._sender.settings.namespace,
            query={"consistency": consistency},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageSecretView", await self._sender.send(call))

    async def delete_secret(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a secret. Later attempts of tasks that reference it fail with an error that says so."""
        call = build_call(
            "delete_secret",
            "DELETE",
            "/v1/namespaces/{}/secrets/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def put_secret(
        self, name: str, body: types.PutSecret, *, headers: Mapping[str, str] | None = None
    ) -> types.SecretView:
        """Sets a secret's value. Tasks that reference it use the new value from their next attempt on."""
        call = build_call(
            "put_secret",
            "PUT",
            "/v1/namespaces/{}/secrets/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "changed_at"),
        )
        return cast("types.SecretView", await self._sender.send(call))

    async def list_sources(self, *, headers: Mapping[str, str] | None = None) -> types.PageSourceView:
        """Lists all sources of a namespace by name."""
        call = build_call(
            "list_sources",
            "GET",
            "/v1/namespaces/{}/sources",
            self._sender.settings.namespace,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageSourceView", await self._sender.send(call))

    async def delete_source(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a source with its position, its session at the broker, and the rejected messages that it
        keeps."""
        call = build_call(
            "delete_source",
            "DELETE",
            "/v1/namespaces/{}/sources/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def get_source(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.SourceView:
        """Reads a source with its position, its lag and its rejected messages."""
        call = build_call(
            "get_source",
            "GET",
            "/v1/namespaces/{}/sources/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("broker", "topic", "name"),
        )
        return cast("types.SourceView", await self._sender.send(call))

    async def put_source(
        self, name: str, body: types.SourceSpecSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Creates or replaces a source. The response warns if it loses its position."""
        call = build_call(
            "put_source",
            "PUT",
            "/v1/namespaces/{}/sources/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", await self._sender.send(call))

    async def list_rejected(
        self,
        name: str,
        *,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageKeptMessageView:
        """Lists the rejected messages that a source keeps, oldest first."""
        call = build_call(
            "list_rejected",
            "GET",
            "/v1/namespaces/{}/sources/{}/rejected",
            self._sender.settings.namespace,
            name,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageKeptMessageView", await self._sender.send(call))

    async def purge_rejected(
        self, name: str, body: types.MessageSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Discards kept messages, a page at a time."""
        call = build_call(
            "purge_rejected",
            "POST",
            "/v1/namespaces/{}/sources/{}/rejected/purge",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", await self._sender.send(call))

    async def replay_rejected(
        self, name: str, body: types.MessageSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Reads kept messages again with the source's current definition, a page at a time."""
        call = build_call(
            "replay_rejected",
            "POST",
            "/v1/namespaces/{}/sources/{}/rejected/replay",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", await self._sender.send(call))

    async def seek_source(
        self, name: str, body: types.SourceSeek, *, headers: Mapping[str, str] | None = None
    ) -> types.Written:
        """Has a source go on at another place in its stream or topic."""
        call = build_call(
            "seek_source",
            "POST",
            "/v1/namespaces/{}/sources/{}/seek",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("name", "change"),
        )
        return cast("types.Written", await self._sender.send(call))

    async def store_steps(
        self, body: types.StepsRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.StepsResponse:
        """Stores or reads the steps of the durable functions that a worker holds. Each run gets its own result. A
        step that is stored already is returned unchanged."""
        call = build_call(
            "store_steps",
            "POST",
            "/v1/namespaces/{}/steps",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("runs",),
        )
        return cast("types.StepsResponse", await self._sender.send(call))

    async def list_tasks(
        self,
        *,
        prefix: str | None = None,
        state: Literal["active", "paused", "finished"] | str | None = None,
        due_after: str | datetime | None = None,
        due_before: str | datetime | None = None,
        search: str | None = None,
        failing: bool | None = None,
        label: str | Sequence[str] | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        include: Literal["status", "summary"] | str | None = None,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageTaskView:
        """Lists tasks by name."""
        call = build_call(
            "list_tasks",
            "GET",
            "/v1/namespaces/{}/tasks",
            self._sender.settings.namespace,
            query={
                "prefix": prefix,
                "state": state,
                "due_after": due_after,
                "due_before": due_before,
                "search": search,
                "failing": failing,
                "label": label,
                "limit": limit,
                "page_token": page_token,
                "include": include,
                "consistency": consistency,
            },
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageTaskView", await self._sender.send(call))

    async def create_task(
        self,
        body: types.TaskSpecSentBack,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Creates a task. A task without a name is addressed by its id."""
        call = build_call(
            "create_task",
            "POST",
            "/v1/namespaces/{}/tasks",
            self._sender.settings.namespace,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", await self._sender.send(call))

    async def delete_task(
        self,
        name: str,
        *,
        runs: Literal["keep", "cancel"] | str | None = None,
        if_match: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Deletes a task. After the response, the task fires no more. The response says whether it had fired, and
        which runs are still live."""
        call = build_call(
            "delete_task",
            "DELETE",
            "/v1/namespaces/{}/tasks/{}",
            self._sender.settings.namespace,
            name,
            query={"runs": runs},
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", await self._sender.send(call))

    async def get_task(
        self,
        name: str,
        *,
        include: Literal["status", "summary"] | str | None = None,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskView:
        """Reads a task."""
        call = build_call(
            "get_task",
            "GET",
            "/v1/namespaces/{}/tasks/{}",
            self._sender.settings.namespace,
            name,
            query={"include": include, "consistency": consistency},
            headers=headers,
            expects=("target", "id", "namespace"),
        )
        return cast("types.TaskView", await self._sender.send(call))

    async def put_task(
        self,
        name: str,
        body: types.TaskSpecSentBack,
        *,
        if_match: str | None = None,
        if_none_match: Literal["*"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Creates a task, or updates it to this definition."""
        call = build_call(
            "put_task",
            "PUT",
            "/v1/namespaces/{}/tasks/{}",
            self._sender.settings.namespace,
            name,
            body=body,
            headers={"If-Match": if_match, "If-None-Match": if_none_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", await self._sender.send(call))

    async def list_backfills(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PageBackfillView:
        """Lists a task's latest backfills, newest first."""
        call = build_call(
            "list_backfills",
            "GET",
            "/v1/namespaces/{}/tasks/{}/backfills",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageBackfillView", await self._sender.send(call))

    async def start_backfill(
        self,
        name: str,
        body: types.BackfillRequest,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.BackfillView:
        """Starts runs for a task's past occurrences, oldest first and at a limited rate."""
        call = build_call(
            "start_backfill",
            "POST",
            "/v1/namespaces/{}/tasks/{}/backfills",
            self._sender.settings.namespace,
            name,
            body=body,
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects=("id", "state", "from"),
        )
        return cast("types.BackfillView", await self._sender.send(call))

    async def preview_backfill(
        self, name: str, body: types.BackfillRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.BackfillPreview:
        """Lists the occurrences that a backfill would run, without starting it."""
        call = build_call(
            "preview_backfill",
            "POST",
            "/v1/namespaces/{}/tasks/{}/backfills/preview",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("items", "already_fired", "unknown"),
        )
        return cast("types.BackfillPreview", await self._sender.send(call))

    async def cancel_backfill(
        self, name: str, backfill: int, *, headers: Mapping[str, str] | None = None
    ) -> types.BackfillView:
        """Stops a backfill from starting more runs. Those that have started continue."""
        call = build_call(
            "cancel_backfill",
            "POST",
            "/v1/namespaces/{}/tasks/{}/backfills/{}/cancel",
            self._sender.settings.namespace,
            name,
            backfill,
            headers=headers,
            expects=("id", "state", "from"),
        )
        return cast("types.BackfillView", await self._sender.send(call))

    async def get_ledger(
        self,
        name: str,
        *,
        after: str | datetime | None = None,
        before: str | datetime | None = None,
        newest_first: bool | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.LedgerView:
        """Returns a task's ledger, oldest first: every occurrence and its outcome."""
        call = build_call(
            "get_ledger",
            "GET",
            "/v1/namespaces/{}/tasks/{}/ledger",
            self._sender.settings.namespace,
            name,
            query={
                "after": after,
                "before": before,
                "newest_first": newest_first,
                "limit": limit,
                "page_token": page_token,
            },
            headers=headers,
            expects=("task_id", "tally", "folded"),
        )
        return cast("types.LedgerView", await self._sender.send(call))

    async def list_matches(
        self,
        name: str,
        *,
        state: Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"]
        | str
        | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageMatchView:
        """Lists the events that wait to fire a task, and those that did not fire it and can be replayed. A page may
        be empty although another follows."""
        call = build_call(
            "list_matches",
            "GET",
            "/v1/namespaces/{}/tasks/{}/matches",
            self._sender.settings.namespace,
            name,
            query={"state": state, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageMatchView", await self._sender.send(call))

    async def cancel_matches(
        self, name: str, body: types.MatchSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Removes matches so that they never fire, a page at a time."""
        call = build_call(
            "cancel_matches",
            "POST",
            "/v1/namespaces/{}/tasks/{}/matches/cancel",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", await self._sender.send(call))

    async def replay_matches(
        self, name: str, body: types.MatchSelection, *, headers: Mapping[str, str] | None = None
    ) -> types.Settled:
        """Gives the events that did not fire a task to its current triggers, a page at a time."""
        call = build_call(
            "replay_matches",
            "POST",
            "/v1/namespaces/{}/tasks/{}/matches/replay",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("done", "left"),
        )
        return cast("types.Settled", await self._sender.send(call))

    async def pause_task(
        self, name: str, *, if_match: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.TaskWritten:
        """Pauses a task: its occurrences are skipped until it is resumed. A one-shot is held, and fires when it is
        resumed."""
        call = build_call(
            "pause_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/pause",
            self._sender.settings.namespace,
            name,
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", await self._sender.send(call))

    async def list_pauses(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PagePauseView:
        """Lists a task's latest pauses, newest first."""
        call = build_call(
            "list_pauses",
            "GET",
            "/v1/namespaces/{}/tasks/{}/pauses",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PagePauseView", await self._sender.send(call))

    async def preview_task(
        self,
        name: str,
        *,
        count: int | None = None,
        after: str | datetime | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Preview:
        """Lists the next occurrences of a task."""
        call = build_call(
            "preview_task",
            "GET",
            "/v1/namespaces/{}/tasks/{}/preview",
            self._sender.settings.namespace,
            name,
            query={"count": count, "after": after},
            headers=headers,
            expects=("items",),
        )
        return cast("types.Preview", await self._sender.send(call))

    async def purge_runs(
        self, name: str, body: types.PurgeRunsRequest, *, headers: Mapping[str, str] | None = None
    ) -> types.PurgedRuns:
        """Removes a task's finished runs now. Dead letters stay, as does what a workflow may still undo or
        continue."""
        call = build_call(
            "purge_runs",
            "POST",
            "/v1/namespaces/{}/tasks/{}/purge",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("removed", "left", "more"),
        )
        return cast("types.PurgedRuns", await self._sender.send(call))

    async def resume_task(
        self,
        name: str,
        *,
        skip: bool | None = None,
        dry_run: bool | None = None,
        if_match: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Resumes a paused task with its next occurrence."""
        call = build_call(
            "resume_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/resume",
            self._sender.settings.namespace,
            name,
            query={"skip": skip, "dry_run": dry_run},
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", await self._sender.send(call))

    async def rollback_task(
        self,
        name: str,
        body: types.RollbackRequest,
        *,
        dry_run: bool | None = None,
        if_match: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TaskWritten:
        """Writes an earlier version's definition as a new version. Nothing is written if it equals the current
        one."""
        call = build_call(
            "rollback_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/rollback",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"dry_run": dry_run},
            headers={"If-Match": if_match, **(headers or {})},
            expects=("id", "namespace", "name"),
        )
        return cast("types.TaskWritten", await self._sender.send(call))

    async def list_runs(
        self,
        name: str,
        *,
        state: Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"]
        | str
        | None = None,
        limit: int | None = None,
        page_token: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRunView:
        """Lists a task's runs, newest first."""
        call = build_call(
            "list_runs",
            "GET",
            "/v1/namespaces/{}/tasks/{}/runs",
            self._sender.settings.namespace,
            name,
            query={"state": state, "limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageRunView", await self._sender.send(call))

    async def trigger_task(
        self,
        name: str,
        body: types.TriggerRequest | None = None,
        *,
        wait: str | float | timedelta | None = None,
        idempotency_key: str | None = None,
        idempotency_ttl: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.Triggered:
        """Starts a run of a task, now or after a delay, even if the task is paused."""
        call = build_call(
            "trigger_task",
            "POST",
            "/v1/namespaces/{}/tasks/{}/trigger",
            self._sender.settings.namespace,
            name,
            body=body,
            query={"wait": wait},
            headers={"Idempotency-Key": idempotency_key, "Idempotency-TTL": idempotency_ttl, **(headers or {})},
            expects=("run", "occurrence_id"),
        )
        return cast("types.Triggered", await self._sender.send(call))

    async def trigger_batch(
        self,
        name: str,
        body: Iterable[Any],
        *,
        idempotency_key: str | None = None,
        idempotency_ttl: str | float | timedelta | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> list[types.JobLine]:
        """Submits one job per line, in order. A line that is rejected does not affect the others."""
        call = build_call(
            "trigger_batch",
            "POST",
            "/v1/namespaces/{}/tasks/{}/trigger:batch",
            self._sender.settings.namespace,
            name,
            body=body,
            media_type="application/x-ndjson",
            headers={"Idempotency-Key": idempotency_key, "Idempotency-TTL": idempotency_ttl, **(headers or {})},
            expects="application/x-ndjson",
        )
        return cast("list[types.JobLine]", await self._sender.send(call))

    async def list_versions(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.PageVersionInfo:
        """Lists the versions that a task's history keeps, newest first."""
        call = build_call(
            "list_versions",
            "GET",
            "/v1/namespaces/{}/tasks/{}/versions",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageVersionInfo", await self._sender.send(call))

    async def get_version(
        self, name: str, version: int, *, headers: Mapping[str, str] | None = None
    ) -> types.VersionView:
        """Reads a version of a task, with its definition."""
        call = build_call(
            "get_version",
            "GET",
            "/v1/namespaces/{}/tasks/{}/versions/{}",
            self._sender.settings.namespace,
            name,
            version,
            headers=headers,
            expects=("version", "at", "target"),
        )
        return cast("types.VersionView", await self._sender.send(call))

    async def create_batch(
        self,
        body: Iterable[Any],
        *,
        mode: Literal["create", "upsert", "dry_run"] | str | None = None,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> list[types.BatchLine]:
        """Writes one task per line. By default, a line is rejected if its name is taken."""
        call = build_call(
            "create_batch",
            "POST",
            "/v1/namespaces/{}/tasks:batch",
            self._sender.settings.namespace,
            body=body,
            media_type="application/x-ndjson",
            query={"mode": mode},
            headers={"Idempotency-Key": idempotency_key, **(headers or {})},
            expects="application/x-ndjson",
        )
        return cast("list[types.BatchLine]", await self._sender.send(call))

    async def delete_tasks(
        self, body: types.DeleteTasks, *, headers: Mapping[str, str] | None = None
    ) -> types.DeletedTasks:
        """Deletes up to 10,000 tasks. With `cancel_runs`, none of their runs starts while those of the others are
        cancelled."""
        call = build_call(
            "delete_tasks",
            "POST",
            "/v1/namespaces/{}/tasks:delete",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("items",),
        )
        return cast("types.DeletedTasks", await self._sender.send(call))

    async def sync_tasks(self, body: types.SyncRequest, *, headers: Mapping[str, str] | None = None) -> types.Synced:
        """Makes the namespace's tasks match an app's code. It also needs the permission `read`. Several callers may
        sync at once, and a sync that has failed halfway is completed by its repeat."""
        call = build_call(
            "sync_tasks",
            "POST",
            "/v1/namespaces/{}/tasks:sync",
            self._sender.settings.namespace,
            body=body,
            headers=headers,
            expects=("tasks", "warnings"),
        )
        return cast("types.Synced", await self._sender.send(call))

    async def list_workers(
        self, *, limit: int | None = None, page_token: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.PageWorkerView:
        """Lists the workers that have made a claim, by name."""
        call = build_call(
            "list_workers",
            "GET",
            "/v1/namespaces/{}/workers",
            self._sender.settings.namespace,
            query={"limit": limit, "page_token": page_token},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageWorkerView", await self._sender.send(call))

    async def forget_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Forgets a worker that is lost or has signed off, so that broadcasts and alerts no longer name it."""
        call = build_call(
            "forget_worker",
            "DELETE",
            "/v1/namespaces/{}/workers/{}",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=None,
        )
        await self._sender.send(call)

    async def drain_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.WorkerView:
        """Drains a worker: it gets no new runs, and is told to exit after finishing the runs that it holds."""
        call = build_call(
            "drain_worker",
            "POST",
            "/v1/namespaces/{}/workers/{}/drain",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "state", "since"),
        )
        return cast("types.WorkerView", await self._sender.send(call))

    async def report_machine(
        self, name: str, body: types.MachineReport, *, headers: Mapping[str, str] | None = None
    ) -> types.MachineStatus:
        """Reports that a worker is a machine with a lasting name, or signs it off."""
        call = build_call(
            "report_machine",
            "PUT",
            "/v1/namespaces/{}/workers/{}/machine",
            self._sender.settings.namespace,
            name,
            body=body,
            headers=headers,
            expects=("order",),
        )
        return cast("types.MachineStatus", await self._sender.send(call))

    async def pause_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.WorkerView:
        """Pauses a worker: it gets no new runs until it is resumed."""
        call = build_call(
            "pause_worker",
            "POST",
            "/v1/namespaces/{}/workers/{}/pause",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "state", "since"),
        )
        return cast("types.WorkerView", await self._sender.send(call))

    async def resume_worker(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.WorkerView:
        """Resumes a worker, so that it can claim runs again."""
        call = build_call(
            "resume_worker",
            "POST",
            "/v1/namespaces/{}/workers/{}/resume",
            self._sender.settings.namespace,
            name,
            headers=headers,
            expects=("name", "state", "since"),
        )
        return cast("types.WorkerView", await self._sender.send(call))

    async def list_roles(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageRoleView:
        """Lists all roles with their permissions."""
        call = build_call(
            "list_roles", "GET", "/v1/roles", query={"consistency": consistency}, headers=headers, expects=("items",)
        )
        return cast("types.PageRoleView", await self._sender.send(call))

    async def delete_role(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes a role that no token has."""
        call = build_call("delete_role", "DELETE", "/v1/roles/{}", name, headers=headers, expects=None)
        await self._sender.send(call)

    async def put_role(
        self, name: str, body: types.PutRoleSentBack, *, headers: Mapping[str, str] | None = None
    ) -> types.RoleView:
        """Creates a role or replaces its permissions. The change applies at once to every caller with the role."""
        call = build_call(
            "put_role", "PUT", "/v1/roles/{}", name, body=body, headers=headers, expects=("name", "rights", "built_in")
        )
        return cast("types.RoleView", await self._sender.send(call))

    async def sign_out(self, *, headers: Mapping[str, str] | None = None) -> None:
        """Deletes the cookies. The token stays valid, and a provider's refresh token is revoked."""
        call = build_call("sign_out", "DELETE", "/v1/session", headers=headers, expects=None)
        await self._sender.send(call)

    async def get_session(
        self, *, namespace: str | None = None, headers: Mapping[str, str] | None = None
    ) -> types.Session:
        """Returns the caller's name and permissions."""
        call = build_call(
            "get_session",
            "GET",
            "/v1/session",
            query={"namespace": namespace},
            headers=headers,
            expects=("name", "node", "authentication"),
        )
        return cast("types.Session", await self._sender.send(call))

    async def sign_in(self, *, headers: Mapping[str, str] | None = None) -> None:
        """Stores the request's bearer token in a cookie. The cookie counts only in requests with a `Campanile-
        Session` header."""
        call = build_call("sign_in", "POST", "/v1/session", headers=headers, expects=None)
        await self._sender.send(call)

    async def finish_sign_in(
        self, body: types.FinishSignIn, *, headers: Mapping[str, str] | None = None
    ) -> types.SignInRedirect:
        """Ends a sign-in with the provider's answer, and sets the session's cookies. It needs a `Campanile-Session`
        header."""
        call = build_call("finish_sign_in", "POST", "/v1/session:finish", body=body, headers=headers, expects=("url",))
        return cast("types.SignInRedirect", await self._sender.send(call))

    async def list_sign_in_providers(self, *, headers: Mapping[str, str] | None = None) -> types.PageSignInProvider:
        """Lists the identity providers at which people sign in to the console."""
        call = build_call("list_sign_in_providers", "GET", "/v1/session:providers", headers=headers, expects=("items",))
        return cast("types.PageSignInProvider", await self._sender.send(call))

    async def renew_session(self, *, headers: Mapping[str, str] | None = None) -> None:
        """Gets a new ID token from the provider at which the browser has signed in. It needs a `Campanile-Session`
        header."""
        call = build_call("renew_session", "POST", "/v1/session:renew", headers=headers, expects=None)
        await self._sender.send(call)

    async def start_sign_in(
        self, body: types.StartSignIn, *, headers: Mapping[str, str] | None = None
    ) -> types.SignInRedirect:
        """Begins a browser's sign-in at an identity provider."""
        call = build_call("start_sign_in", "POST", "/v1/session:start", body=body, headers=headers, expects=("url",))
        return cast("types.SignInRedirect", await self._sender.send(call))

    async def revoke_tokens_made_by(
        self, *, made_by: str, headers: Mapping[str, str] | None = None
    ) -> types.PageTokenView:
        """Revokes the tokens that a caller created, and the tokens created with those."""
        call = build_call(
            "revoke_tokens_made_by",
            "DELETE",
            "/v1/tokens",
            query={"made_by": made_by},
            headers=headers,
            expects=("items",),
        )
        return cast("types.PageTokenView", await self._sender.send(call))

    async def list_tokens(
        self,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.PageTokenView:
        """Lists all tokens by name. Their secrets are not stored, so they are never returned."""
        call = build_call(
            "list_tokens", "GET", "/v1/tokens", query={"consistency": consistency}, headers=headers, expects=("items",)
        )
        return cast("types.PageTokenView", await self._sender.send(call))

    async def create_token(
        self, body: types.CreateToken, *, headers: Mapping[str, str] | None = None
    ) -> types.TokenCreated:
        """Creates a token. Only this response contains its secret."""
        call = build_call(
            "create_token", "POST", "/v1/tokens", body=body, headers=headers, expects=("name", "grants", "created_at")
        )
        return cast("types.TokenCreated", await self._sender.send(call))

    async def revoke_token(self, name: str, *, headers: Mapping[str, str] | None = None) -> None:
        """Revokes a token. After the response, no write with this token succeeds."""
        call = build_call("revoke_token", "DELETE", "/v1/tokens/{}", name, headers=headers, expects=None)
        await self._sender.send(call)

    async def get_token(
        self,
        name: str,
        *,
        consistency: Literal["linearizable", "stale"] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> types.TokenView:
        """Reads a token."""
        call = build_call(
            "get_token",
            "GET",
            "/v1/tokens/{}",
            name,
            query={"consistency": consistency},
            headers=headers,
            expects=("name", "grants", "created_at"),
        )
        return cast("types.TokenView", await self._sender.send(call))

    async def replace_file_token(self, name: str, *, headers: Mapping[str, str] | None = None) -> types.TokenCreated:
        """Replaces the secret of a token from the nodes' token files. Only this response contains the new secret.
        The old secret stops working on every node."""
        call = build_call(
            "replace_file_token",
            "POST",
            "/v1/tokens/{}/replace",
            name,
            headers=headers,
            expects=("name", "grants", "created_at"),
        )
        return cast("types.TokenCreated", await self._sender.send(call))

    async def whoami(self, *, headers: Mapping[str, str] | None = None) -> types.Whoami:
        """Returns the caller's identity and permissions."""
        call = build_call("whoami", "GET", "/v1/whoami", headers=headers, expects=("name", "grants"))
        return cast("types.Whoami", await self._sender.send(call))
