"""A gRPC client made of the generated stubs, and test cases that connect it to real nodes."""

import importlib
import json
import queue
import tempfile
from pathlib import Path

import grpc
import pytest
from campanile.v1 import progress_pb2, runs_pb2

from support.case import QUEUE, Case
from support.harness import BINARY, DEADLINE_SECONDS, HOST, ROOT, Unavailable, run, unique, wait_for

GUIDE = ROOT / "docs/reference/grpc.md"
STUBS = Path(runs_pb2.__file__).parents[2]
FILES = [
    importlib.import_module(f"campanile.v1.{path.stem}_pb2").DESCRIPTOR
    for path in sorted(ROOT.glob("proto/campanile/v1/*.proto"))
]
SERVICES = [service for file in FILES for service in file.services_by_name.values()]
METHODS = {f"{service.name}.{method.name}": method for service in SERVICES for method in service.methods}

# Each channel gets its own connection, and uses no proxy.
OPTIONS = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
BIG_NUMBERS = '{"decimal":0.12345678901234567890123,"integer":123456789012345678901234567890}'
NO_RUN = "r999999999999"


def definition(target=QUEUE, **fields):
    return json.dumps({"target": target, **fields})


def json_string(size):
    """Returns JSON text of this many bytes."""
    return json.dumps("x" * (size - 2))


def state_name(state):
    return runs_pb2.RunState.Name(state).removeprefix("RUN_STATE_").lower()


def lease(run):
    return {"run": run.run, "fencing_token": run.fencing_token}


def failure(error):
    """Returns the name of a failed call's status, and its error code."""
    return error.code().name, dict(error.trailing_metadata()).get("campanile-code")


class Client:
    """Calls methods by names such as `Tasks.Put`, with a token and in a namespace."""

    def __init__(self, channel, token, namespace):
        self.channel = channel
        self.token = token
        self.namespace = namespace

    def start(self, name, request, metadata=(), **options):
        """Starts a call. Returns a future, or the iterator of a stream."""
        method = METHODS[name]
        service = method.containing_service
        stubs = importlib.import_module(f"campanile.v1.{Path(service.file.name).stem}_pb2_grpc")
        stub = getattr(getattr(stubs, f"{service.name}Stub")(self.channel), method.name)
        credentials = [("authorization", f"Bearer {self.token}")] if self.token else []
        begin = stub if method.server_streaming else stub.future
        return begin(request, metadata=[*credentials, *metadata], timeout=DEADLINE_SECONDS, **options)

    def request(self, name, /, **fields):
        message = METHODS[name].input_type
        module = importlib.import_module(f"campanile.v1.{Path(message.file.name).stem}_pb2")
        return getattr(module, message.name)(**{"namespace": self.namespace, **fields})

    def call(self, name, /, metadata=(), **fields):
        """Returns the response. Repeats the call while the node is unavailable."""

        def attempt():
            future = self.start(name, self.request(name, **fields), metadata)
            if future.code() == grpc.StatusCode.UNAVAILABLE:
                raise Unavailable(future.details())
            return [future.result()]

        return wait_for(name, attempt)[0]

    def pages(self, name, /, **fields):
        pages = [self.call(name, **fields)]
        while token := pages[-1].next_page_token:
            pages.append(self.call(name, page_token=token, **fields))
        return pages


class Stream:
    """One call of `Progress.Watch`."""

    def __init__(self, client):
        self.client = client
        self.requests = queue.Queue()
        self.responses = client.start("Progress.Watch", iter(self.requests.get, None))

    def send(self, id, **fields):
        self.requests.put(self.client.request("Progress.Watch", id=id, **fields))

    def half_close(self):
        self.requests.put(None)

    def close(self):
        self.responses.cancel()
        self.half_close()

    def next(self):
        """Returns the next response that is neither a keep-alive nor progress."""
        return next(response for response in self.responses if summary(response) not in (None, "progress"))

    def ask(self, id, **fields):
        self.send(id, **fields)
        return self.next()

    def subscribe(self, id="s", **fields):
        response = self.ask(id, subscribe=progress_pb2.Subscribe(**fields))
        assert (response.id, summary(response)) == (id, "subscribed"), response
        return response

    def until(self, last):
        """Returns the responses up to the first whose summary is `last`, including that one."""
        responses = [self.next()]
        while summary(responses[-1]) != last:
            assert not responses[-1].HasField("error"), responses[-1]
            responses.append(self.next())
        return responses


def summary(response):
    """Returns the run's state, the error's code, or else the kind of the update."""
    kind = response.WhichOneof("update")
    return state_name(response.state.state) if kind == "state" else response.error.code or kind


class GrpcCase(Case):
    """A test that starts its own nodes. `self.client` is the admin's, at the first node."""

    namespace = "default"

    def start(self, *arguments, count=1):
        super().start(*arguments, count=count)
        self.client = self.connect()

    def start_alone(self, *arguments):
        """Starts one node without the usual keys, and waits for it without the HTTP API."""
        [self.node] = self.new_cluster(*arguments, keys=()).nodes
        self.node.start(BINARY)
        self.client = self.connect()
        self.call("Runs.List")

    @property
    def path(self):
        return f"/v1/namespaces/{self.namespace}"

    def connect(self, token=None, node=None, options=()):
        node = node or self.node
        channel = self.enterContext(grpc.insecure_channel(f"{HOST}:{node.port}", [*OPTIONS, *options]))
        return Client(channel, node.token if token is None else token, self.namespace)

    def stream(self, client=None):
        stream = Stream(client or self.client)
        self.addCleanup(stream.close)
        return stream

    def call(self, name, /, **fields):
        return self.client.call(name, **fields)

    def refused(self, status, code, name, /, field=None, client=None, **fields):
        """Checks that a call fails with this status and these trailers, and returns its error."""
        client = client or self.client
        error = client.start(name, client.request(name, **fields))
        self.assertEqual(failure(error), (status, code), error.details())
        trailers = dict(error.trailing_metadata())
        summary = (ROOT / "docs/errors/README.md").read_text().split(f"### `{code}`")[1].partition(".")[0]
        self.assertEqual(trailers["campanile-retryable"], "true" if "retryable" in summary else "false")
        if field:
            self.assertEqual(trailers.get("campanile-field"), field, error.details())
        self.assertTrue(error.details())
        return error

    def new_token(self, role, namespace=None, **grant):
        """Returns the name and the secret of a new token with a role in one namespace."""
        name = f"{role}-{unique()}"
        grants = [{"role": role, "namespace": namespace or self.namespace, **grant}]
        return name, self.node.call("POST", "/v1/tokens", {"name": name, "grants": grants})["secret"]

    def new_namespace(self):
        name = f"n{unique()}"
        self.node.call("PUT", f"/v1/namespaces/{name}", {})
        return name

    def put(self, name="a", target=QUEUE, **fields):
        """Writes a task whose runs may overlap."""
        text = definition(target, **{"overlap": "allow", **fields})
        return self.call("Tasks.Put", name=name, definition_json=text).task

    def put_workflow(self, **steps):
        return self.put("flow", {"workflow": {"steps": steps}})

    def trigger(self, name="a", **fields):
        return self.call("Tasks.Trigger", name=name, **fields).run.id

    def get_run(self, run):
        return self.call("Runs.Get", run=run).run

    def wait_for_run(self, run, state):
        self.node.wait_for_run(self.path, run, state)
        return self.get_run(run)

    def claim(self, **fields):
        fields = {"worker": "w", "queues": ["q"], "wait": {"seconds": 20}, "lease": {"seconds": 300}, **fields}
        return self.call("Workers.Claim", **fields)

    def take(self):
        """Claims one run, and sends its first heartbeat."""

        def attempt():
            return next((run for run in self.claim().runs if self.heartbeat(run).HasField("expires_in")), None)

        return wait_for("a run to claim", attempt)

    def heartbeat(self, run, **fields):
        return self.call("Workers.Heartbeat", worker="w", runs=[{**lease(run), **fields}]).results[0]

    def complete(self, run, result="SUCCEED", **fields):
        completion = {**lease(run), "result": f"WORK_RESULT_{result}", **fields}
        return self.call("Workers.Complete", worker="w", runs=[completion]).results[0]


class SharedNodeCase(GrpcCase):
    """A test in a namespace of its own, on the node of its module."""

    @pytest.fixture(autouse=True)
    def use_node(self, node):
        self.node = node

    def setUp(self):
        self.namespace = self.new_namespace()
        self.client = self.connect()


class TlsCase(GrpcCase):
    """A test with a node that serves TLS. The node's own certificate also identifies a viewer."""

    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.keys = self.directory / "keys"
        run(BINARY, ["init", str(self.keys), "--cluster", f"1={HOST}:7801"]).check_returncode()
        self.token = (self.keys / "admin.token").read_text().strip()
        with (self.keys / "tokens.toml").open("a") as tokens:
            tokens.write('\n[own]\ncertificate = "node-1.campanile"\ngrants = [{ role = "viewer" }]\n')
        files = ["--tokens", "keys/tokens.toml", "--client-ca", "keys/ca.pem"]
        self.start_alone(*files, "--tls-cert", "keys/node-1/node.pem", "--tls-key", "keys/node-1/node.key")

    def connect(self, token=None, certificate=False):
        names = ["ca.pem", *(["node-1/node.key", "node-1/node.pem"] if certificate else [])]
        credentials = grpc.ssl_channel_credentials(*((self.keys / name).read_bytes() for name in names))
        channel = self.enterContext(grpc.secure_channel(f"{HOST}:{self.node.port}", credentials, OPTIONS))
        return Client(channel, self.token if token is None else token, self.namespace)
