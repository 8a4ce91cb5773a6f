"""The tarball, the .deb, the compose file and the Helm chart. No container and no systemd service is started."""

import gzip
import http.client
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from unittest import mock

import pytest
import yaml

from support.case import Case
from support.deploy import CHART, check_notices, output, path_with_binary
from support.harness import (
    BINARY,
    DEADLINE_SECONDS,
    HOST,
    ROOT,
    Node,
    Unavailable,
    environment,
    free_ports,
    run,
    wait_for,
)

HEALTHCHECK = ROOT / "deploy/healthcheck.sh"


def test_the_sdks_and_the_chart_have_our_licence():
    for directory in (CHART, *ROOT.glob("sdk/*/")):
        assert (directory / "LICENSE").read_text() == (ROOT / "LICENSE").read_text(), directory


def test_no_command_installs_a_package_of_ours_by_its_name():
    """We publish in no registry, so a name there is a stranger's."""
    commands = "(pip[3x]?|npm|cargo|go|apt|apt-get) install|(uv|poetry|pnpm|yarn|cargo) add|npm i|npx|uvx|go get"
    by_name = rf"""({commands})( -[^ ]+)* ['"]?campanile(-[a-z]+|_sdk)?([^-/_[:alnum:]]|$)"""
    found = subprocess.run(["git", "grep", "-nIE", by_name], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (found.stdout, found.stderr) == ("", "")


def test_the_python_distribution_does_not_have_the_name_of_another_project():
    assert tomllib.loads((ROOT / "sdk/python/pyproject.toml").read_text())["project"]["name"] == "campanile-sdk"


class Units(Case):
    @pytest.mark.requires("systemd-analyze")
    def test_systemd_accepts_the_units(self):
        for name in ("campanile.service", "campanile-agent@.service", "campanile-crontab@.service"):
            unit = self.directory / name
            text = (ROOT / "deploy/systemd" / name).read_text()
            unit.write_text(text.replace("/usr/bin/campanile", str(BINARY)))
            result = run(Path("systemd-analyze"), ["verify", "--man=no", str(unit)])
            # An unknown key is only a warning.
            self.assertNotIn(unit.stem, result.stderr)
            self.assertEqual(result.returncode, 0, result.stderr)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.requires("strip", "mdbook")
class Packages(Case):
    @classmethod
    def setUpClass(cls):
        cls.packages = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        # The simulator may not be built yet. sim-tests/tests/usage installs the real one.
        simulator = Path(shutil.copy(shutil.which("true"), cls.packages / "campanile-sim"))
        simulator.with_suffix(".commit").write_text("abc1234\n")
        output(sys.executable, ROOT / "scripts/manual.py", cls.packages, BINARY)
        manual = cls.packages / "manual"
        output(ROOT / "scripts/package.sh", BINARY, simulator, cls.packages, manual, GZIP_LEVEL="1")

    def test_tarball(self):
        (tarball,) = self.packages.glob("campanile-*-linux.tar.gz")
        output("tar", "-xf", tarball, "-C", self.directory)
        root = self.directory / tarball.name.removesuffix(".tar.gz")
        self.check_files(root, "/usr/local")
        self.check_node(root / "bin/campanile", root / "etc/campanile/campanile.toml")

    @pytest.mark.requires("dpkg-deb", "dpkg-shlibdeps")
    def test_deb(self):
        (deb,) = self.packages.glob("*.deb")
        root = self.directory / "root"
        output("dpkg-deb", "--raw-extract", deb, root)
        self.assertRegex(output("dpkg-deb", "--field", deb, "Depends"), r"libc6 \(>= ")
        self.assertEqual((root / "DEBIAN/conffiles").read_text(), "/etc/campanile/campanile.toml\n")
        self.check_files(root / "usr", "/usr")
        self.check_node(root / "usr/bin/campanile", root / "etc/campanile/campanile.toml")

    def check_files(self, root, prefix):
        unit = (root / "lib/systemd/system/campanile.service").read_text()
        self.assertIn(f"\nExecStart={prefix}/bin/campanile serve --config /etc/campanile/campanile.toml\n", unit)
        unit = (root / "lib/systemd/system/campanile-agent@.service").read_text()
        self.assertIn(f"\nExecStart={prefix}/bin/campanile worker run $AGENT_ARGUMENTS\n", unit)
        unit = (root / "lib/systemd/system/campanile-crontab@.service").read_text()
        self.assertIn(f"\nExecStart={prefix}/bin/campanile worker run --allow-setuid ", unit)
        for recipe in ("docker-run.sh", "kubernetes-job.sh"):
            self.assertTrue(os.access(root / "share/campanile/agent" / recipe, os.X_OK), recipe)
        self.assertTrue((root / "share/campanile/handover/split.py").is_file())
        simulator = (root / "bin/campanile-sim").resolve(strict=True)
        self.assertTrue(simulator.is_relative_to(root.resolve()) and os.access(simulator, os.X_OK), simulator)
        self.assertEqual(simulator.with_suffix(".commit").read_text(), "abc1234\n")
        self.assertTrue((root / "share/campanile/scenarios/split-brain.toml").is_file())
        self.assertIn("Apache License", (root / "share/doc/campanile/copyright").read_text())
        notices = (root / "share/doc/campanile/THIRD-PARTY-NOTICES").read_text()
        check_notices(notices)
        self.assertIn("\nmadsim 0.", notices)
        output("diff", "-r", self.packages / "manual", root / "share/doc/campanile/manual")
        self.assertIn("Replacing cron", (root / "share/doc/campanile/manual/index.html").read_text())
        for pattern in ("bash-completion/completions/campanile", "zsh/*/_campanile", "fish/*/campanile.fish"):
            (completions,) = root.glob(f"share/{pattern}")
            self.assertIn("print-config", completions.read_text())
        for page in ("campanile", "campanile-serve", "campanile-worker-run"):
            self.assertIn(b".SH SYNOPSIS", gzip.decompress((root / f"share/man/man1/{page}.1.gz").read_bytes()))

    def check_node(self, binary, config):
        """Runs a node as systemd would, with the packaged configuration on other ports, and awaits a webhook."""
        ports = free_ports(2)
        self.assertEqual(tomllib.loads(config.read_text())["data"], "/var/lib/campanile")
        config.write_text(config.read_text().replace(":7801", f":{ports[1]}"))
        systemd = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        systemd.bind(str(self.directory / "notify"))
        systemd.settimeout(DEADLINE_SECONDS)
        node = Node(self.directory, ["--config", config, "--data", "data"], ports, "", self.directory / "log")
        self.addCleanup(node.kill)
        with mock.patch.dict(os.environ, NOTIFY_SOCKET=systemd.getsockname()):
            node.start(binary)
        self.assertIn(b"READY=1", systemd.recv(4096))
        self.assertEqual(node.send("GET", "/livez")[0], 200)

        node.wait_until_ready()
        target, received = self.receiver()
        output(binary, "-e", f"{HOST}:{node.port}", "task", "create", "ping", "--every", "1s", "--url", target["url"])
        self.assertIn("ping", received.get(timeout=DEADLINE_SECONDS)["campanile-task"])

        node.stop()
        self.assertIn(b"STOPPING=1", systemd.recv(4096))


class Containers(Case):
    """Runs the containers' command lines as processes, with their paths moved into the test's directory."""

    def moved(self, text):
        return re.sub(r"/(etc|var/lib)/campanile", lambda path: f"{self.directory}{path[0]}", text)

    def check_cluster(self, containers, hosts, keys):
        """`containers` has the arguments and variables of nodes 1 to 3. `keys` is None for an insecure cluster.

        Returns the ports of their APIs.
        """
        ports = free_ports(6)
        cluster = ",".join(f"{n + 1}={HOST}:{ports[n + 3]}" for n in range(3))
        for n, (arguments, variables) in enumerate(containers):
            command = [BINARY, *map(self.moved, arguments)]
            config = tomllib.loads(output(*command, "--print-config", **variables))
            self.assertEqual(config["node"], n + 1)
            self.assertEqual((config["listen"], config["peer"]), ("0.0.0.0:7701", "0.0.0.0:7801"))
            self.assertEqual(config["cluster"], {str(m + 1): f"{host}:7801" for m, host in enumerate(hosts)})
            self.assertEqual(config.get("insecure", False), keys is None)
            command += ["--listen", f"{HOST}:{ports[n]}", "--peer", f"{HOST}:{ports[n + 3]}", "--cluster", cluster]
            command += ["--data", self.directory / f"data{n}", "--log", "error"]
            process = self.enterContext(subprocess.Popen(command, env=environment() | variables))
            self.addCleanup(process.kill)

        def status(port, path):
            if keys:
                tls = ssl.create_default_context(cafile=keys / "ca.pem")
                tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
                connection = http.client.HTTPSConnection(HOST, port, timeout=DEADLINE_SECONDS, context=tls)
            else:
                connection = http.client.HTTPConnection(HOST, port, timeout=DEADLINE_SECONDS)
            try:
                connection.request("GET", path)
                return connection.getresponse().status
            except OSError as error:
                raise Unavailable(str(error)) from error
            finally:
                connection.close()

        for port in ports[:3]:
            wait_for("/readyz", lambda port=port: status(port, "/readyz") == 200)
            self.assertEqual((status(port, "/livez"), status(port, "/v1/cluster")), (200, 401 if keys else 200))
        return ports[:3]


@pytest.mark.requires("curl")
class HealthCheck(Case):
    def test_it_finds_the_address_in_the_file_and_fails_without_the_node(self):
        self.start()
        config = self.directory / "campanile.toml"
        settings = {"node": 1, "data": "data", "listen": f"{HOST}:{self.node.port}", "cluster": f"1={HOST}:7801"}
        config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        variables = {"CAMPANILE_CONFIG": str(config), "PATH": path_with_binary(self.directory)}
        output(HEALTHCHECK, **variables)
        self.node.stop()
        with self.assertRaisesRegex(AssertionError, f"port {self.node.port}"):
            output(HEALTHCHECK, **variables)


@pytest.mark.requires("curl")
class Compose(Containers):
    def check(self, security):
        text = (ROOT / "deploy/compose.yaml").read_text()
        text = re.sub(r"\$\{SECURITY:-(.*?)\}", lambda default: security or default[1], text)
        services = yaml.safe_load(text)["services"]
        init = services.pop("init")
        # It runs again at every start.
        for _ in range(2):
            output(BINARY, *map(self.moved, init["command"]))
        containers = [(service["command"], service["environment"]) for service in services.values()]
        ports = self.check_cluster(containers, services, None if security else self.directory / "etc/campanile")
        output(HEALTHCHECK, CAMPANILE_LISTEN=f"0.0.0.0:{ports[0]}")

    def test_secure_by_default(self):
        self.check(None)

    @pytest.mark.long
    def test_insecure(self):
        self.check("--insecure")


@pytest.mark.requires("helm")
class Helm(Containers):
    HOSTS = tuple(f"jobs-{n}.jobs.ops.svc.cluster.local" for n in range(3))

    def values(self, **values):
        path = self.directory / "values.json"
        path.write_text(json.dumps({"image": {"repository": "campanile"}, **values}))
        return path

    def template(self, **values):
        return output("helm", "template", "jobs", CHART, "--namespace", "ops", "--values", self.values(**values))

    def pods(self, **values):
        """Writes the ConfigMap's files, and returns each pod's arguments and variables."""
        objects = {found["kind"]: found for found in yaml.safe_load_all(self.template(**values))}
        directory = self.directory / "etc/campanile/config"
        directory.mkdir(parents=True)
        for name, text in objects["ConfigMap"]["data"].items():
            (directory / name).write_text(self.moved(text))
        spec = objects["StatefulSet"]["spec"]
        (container,) = spec["template"]["spec"]["containers"]
        self.assertEqual(container["readinessProbe"]["httpGet"]["scheme"], "HTTP" if "insecure" in values else "HTTPS")
        variables = {variable["name"]: variable["value"] for variable in container["env"] if "value" in variable}
        return [
            ([argument.replace("$(POD_NAME)", f"jobs-{n}") for argument in container["args"]], variables)
            for n in range(spec["replicas"])
        ]

    def test_manifests_are_valid(self):
        extras = {"storage": {"className": "ssd"}, "envFrom": [{"secretRef": {"name": "aws"}}]}
        for values in ({"insecure": True}, {"keysSecret": "keys", **extras}):
            self.assertIn("0 chart(s) failed", output("helm", "lint", "--strict", CHART, "-f", self.values(**values)))
            manifests = self.directory / "manifests.yaml"
            manifests.write_text(self.template(**values))
            self.assertEqual(output("kubernetes-validate", "--strict", manifests).count("passed"), 5)

    def test_security_must_be_chosen(self):
        for values in ({}, {"keysSecret": "keys", "insecure": True}):
            with self.assertRaisesRegex(AssertionError, "set either keysSecret"):
                self.template(**values)

    def test_secure(self):
        pods = self.pods(keysSecret="keys")
        keys = self.directory / "keys"
        secret = self.directory / "etc/campanile/keys"
        cluster = ",".join(f"{n + 1}={host}:7801" for n, host in enumerate(self.HOSTS))
        service = "jobs-client.ops.svc.cluster.local"
        listen = ",".join(f"{n}={service}:770{n}" for n in (1, 2, 3))
        output(BINARY, "init", keys, "--cluster", cluster, "--listen", listen)
        secret.mkdir()
        for name in ("ca.pem", "tokens.toml", "secrets.toml"):
            shutil.copy(keys / name, secret)
        for file in keys.glob("node-*/node.*"):
            shutil.copy(file, secret / f"{file.parent.name}{file.suffix}")
        ports = self.check_cluster(pods, self.HOSTS, keys)
        tls = ssl.create_default_context(cafile=keys / "ca.pem")
        for port, host in zip(ports, self.HOSTS, strict=True):
            for name in (host, service):
                tls.wrap_socket(socket.create_connection((HOST, port)), server_hostname=name).close()

    @pytest.mark.long
    def test_insecure(self):
        self.check_cluster(self.pods(insecure=True), self.HOSTS, None)

    def test_settings_reach_the_node(self):
        common = {"preferred_zone": "a", "catch_up_rate": 1_000_000, "exec_allow": ["/opt/*"], "delivery_weight": 0}
        own = {"node": 4, "join": True, "zone": "c"}
        variable = {"name": "CAMPANILE_LOG", "value": "debug"}
        arguments, variables = self.pods(insecure=True, config=common, pods={"2": own}, env=[variable])[2]
        config = tomllib.loads(output(BINARY, *map(self.moved, arguments), "--print-config", **variables))
        expected = common | own | {"log": "debug"}
        self.assertEqual({key: config.get(key) for key in expected}, expected)
        self.assertEqual(list(config["cluster"]), ["1", "2", "4"])
