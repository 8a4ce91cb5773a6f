"""Nodes work with real receivers, proxies, certificates and files."""

import http.client
import re
import shutil
import signal
import ssl
import subprocess
import time
import urllib.request

import pytest

from support.case import QUEUE, Case, warnings
from support.harness import BINARY, DEFAULT, HOST, environment, free_ports, run, wait_for

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


class Http(Case):
    def test_a_webhook_has_a_length_a_cluster_tag_and_the_trace(self):
        self.start()
        target, received = self.receiver()
        self.put("a", {"http": target})
        self.node.call("POST", f"{DEFAULT}/tasks/a/trigger", None, {"traceparent": TRACE, "tracestate": "a=1"})
        headers = received.get(timeout=60)
        self.assertEqual(
            (headers["content-length"], headers["traceparent"], headers["tracestate"]), ("0", TRACE, "a=1")
        )
        tag = headers["campanile-cluster-id"][:8]
        self.assertEqual(headers["webhook-id"], f"{headers['campanile-occurrence-id']}_{tag}")

    def test_requests_through_a_reverse_proxy(self):
        self.start("--trusted-proxies", HOST)
        self.put("a")
        for tags, status in (('"7", W/"1"', 200), ('"7", "8"', 412)):
            headers = {"if-match": tags, "x-forwarded-for": "203.0.113.9"}
            self.assertEqual(self.node.send("POST", f"{DEFAULT}/tasks/a/pause", None, headers)[0], status)
        self.assertEqual(self.node.items("/v1/audit")[0]["from"], "203.0.113.9")

    def test_an_event_stream_is_not_buffered(self):
        self.start()
        connection = http.client.HTTPConnection(HOST, self.node.port, timeout=60)
        self.addCleanup(connection.close)
        headers = {"authorization": f"Bearer {self.token}", "accept": "text/event-stream"}
        connection.request("GET", f"{DEFAULT}/events", headers=headers)
        self.assertEqual(connection.getresponse().getheader("x-accel-buffering"), "no")

    def test_parts_carry_the_task_and_time_of_their_run(self):
        self.start()
        target, received = self.receiver()
        self.put("a", {"http": target}, shards=2, schedules=[{"delay": "1s"}])
        parts = [received.get(timeout=60) for _ in range(2)]
        carried = {(part["campanile-task"], part["campanile-scheduled-at"]) for part in parts}
        self.assertEqual(carried, {("a", self.runs("a")[0]["scheduled_at"])})

    def test_escapes_of_a_worker_do_not_reach_the_terminal(self):
        self.start()
        self.put("a")
        run_id = self.node.trigger(DEFAULT, "a")
        self.node.complete(DEFAULT, "w", self.node.claim(DEFAULT, "q", "w"), {"result": "fail", "error": "\x1b[2Jboom"})
        for verb in ("get", "why"):
            self.assertNotIn("\x1b", self.cli("run", verb, run_id))
        self.assertIn("[2Jboom", self.cli("run", "get", run_id))

    def test_the_client_sends_a_length_without_a_body(self):
        target, received = self.receiver()
        run(BINARY, ["-e", target["url"].rstrip("/"), "task", "pause", "a"])
        self.assertEqual(received.get(timeout=60)["content-length"], "0")

    def test_large_input_is_bounded_and_zones_are_compared(self):
        self.start()
        for body in (
            {"target": {"exec": {"argv": ["/x"], "success": [0] * 9999}}},
            {"target": QUEUE, "overlap": "x" * 900_000},
        ):
            status, problem = self.node.send("PUT", f"{DEFAULT}/tasks/a", body)
            self.assertEqual(status, 400)
            self.assertLess(len(str(problem)), 5000)
        cron = {"cron": "CRON_TZ=Asia/Calcutta 0 9 * * *"}
        self.assertEqual(warnings(self.put("a", schedules=[cron])), [])
        self.assertEqual(warnings(self.put("b", schedules=[{**cron, "time_zone": "Asia/Kolkata"}])), [])
        self.assertEqual(warnings(self.put("c", schedules=[{**cron, "time_zone": "UTC"}])), ["zone_overridden"])


class Files(Case):
    def test_an_unusable_proxy_stops_the_start(self):
        for proxy in (f"https://user:hush@{HOST}:1", f"socks5://{HOST}:1", "http://a b"):
            command = [BINARY, "serve", "--node", "1", "--data", self.directory / "data", "--cluster", f"1={HOST}:7801"]
            variables = {**environment(), "HTTPS_PROXY": proxy}
            result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)
            self.assertIn("HTTPS_PROXY cannot be used", result.stderr)
            self.assertNotIn("hush", result.stderr)

    def test_sighup_reloads_and_doctor_names_what_cannot_be_read(self):
        issuer = f"issuer = 'i'\naudience = 'a'\nkeys = 'http://{HOST}:{free_ports(1)[0]}/'\ngrants = {{}}\n"
        (self.directory / "issuers.toml").write_text(f"\ufeff['co\"rp']\n{issuer}")
        self.start("--issuers", "issuers.toml")
        (self.directory / "tokens.toml").write_text("not toml")
        self.node.process.send_signal(signal.SIGHUP)
        for line in ('file_unusable{file="tokens.toml"} 1', r'issuer_keys_missing{issuer="co\"rp"} 1'):
            wait_for(line, lambda line=line: line in self.node.get("/metrics"))
        self.assertRegex(self.cli("doctor", status=1), "(?s)tokens.toml.*never read the keys")

    @pytest.mark.requires("openssl")
    def test_a_listed_self_signed_certificate_is_trusted(self):
        cert = self.directory / "cert.pem"
        key = self.directory / "key.pem"
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "1", "-subj", "/CN=receiver"]
        subprocess.run([*request, "-keyout", key, "-out", cert], capture_output=True, check=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(cert, key)
        target, _ = self.receiver(tls)
        (self.directory / "listed.pem").write_text("\ufeff" + cert.read_text())
        receivers = self.directory / "receivers.toml"
        receivers.write_text("")
        self.start("--webhook-tls", receivers.name)
        self.put("a", {"http": target}, retry={"max_attempts": 1})
        self.assertIn("self-signed", str(self.ended("a", "failed")))
        receivers.write_text(f"['{HOST}']\nca = 'listed.pem'\n")
        wait_for("the reload", lambda: "were read again" in self.node.log.read_text())
        self.ended("a", "succeeded")

    def certificate(self, name, days, issuer=None, is_ca="FALSE"):
        """Writes `name.pem` and `name.key`, and returns the certificate."""
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -days {days} -subj /CN={name} -keyout {name}.key"
        request += f" -out {name}.pem -addext basicConstraints=critical,CA:{is_ca} -addext subjectAltName=IP:{HOST}"
        request += " -addext keyUsage=keyCertSign" if is_ca == "TRUE" else ""
        request += f" -CA {issuer}.pem -CAkey {issuer}.key" if issuer else ""
        subprocess.run(request.split(), cwd=self.directory, capture_output=True, check=True)
        return (self.directory / f"{name}.pem").read_text()

    @pytest.mark.requires("openssl")
    def test_a_chain_is_due_for_renewal_in_the_last_fifth_of_its_shortest_life(self):
        self.certificate("root", 3650, is_ca="TRUE")
        intermediate = self.certificate("intermediate", 1, "root", is_ca="TRUE")
        (self.directory / "chain.pem").write_text(self.certificate("leaf", 365, "intermediate") + intermediate)
        [node] = self.new_cluster("--tls-cert", "chain.pem", "--tls-key", "leaf.key", keys=()).nodes
        node.start(BINARY)
        trust = ssl.create_default_context(cafile=self.directory / "root.pem")
        doctor = ["-e", f"https://{HOST}:{node.port}", "--ca", self.directory / "root.pem", "doctor"]
        wait_for("doctor", lambda: run(BINARY, doctor).returncode == 0)
        self.assertNotIn("expires", run(BINARY, doctor).stdout)
        with urllib.request.urlopen(f"https://{HOST}:{node.port}/metrics", context=trust) as answer:
            gauges = dict(
                re.findall(r"^campanile_certificate_(\w+)_timestamp\S+ (\d+)", answer.read().decode(), re.MULTILINE)
            )
        self.assertLessEqual(int(gauges["expiry"]), time.time() + 86400)
        self.assertEqual(int(gauges["expiry"]) - int(gauges["renewal"]), 86400 // 5)

    def test_init_on_one_machine_with_host_names(self):
        ports = free_ports(4)
        keys = self.directory / "keys"
        peers, apis = (f"1=localhost:{ports[n]},2=localhost:{ports[n + 1]}" for n in (0, 2))
        run(BINARY, ["init", str(keys), "--cluster", peers, "--listen", apis, "--data", str(self.directory / "data")])
        for node in ("node-1", "node-2"):
            command = [BINARY, "serve", "--config", keys / node / "campanile.toml"]
            process = self.enterContext(subprocess.Popen(command, env=environment(), stderr=subprocess.DEVNULL))
            self.addCleanup(process.kill)
        token = "\ufeff" + (keys / "admin.token").read_text()
        client = ["-e", f"https://localhost:{ports[2]}", "--ca", str(keys / "ca.pem"), "--token", token]
        wait_for("a leader", lambda: "a majority needs both voters" in run(BINARY, [*client, "doctor"]).stdout)
        self.assertIn(f"localhost:{ports[3]}", run(BINARY, [*client, "--json", "cluster", "status"]).stdout)

    def test_a_ca_change_and_then_a_renewal(self):
        api, peer = free_ports(2)
        old, new, node = (self.directory / name for name in ("old", "new", "node"))
        options = [
            "--cluster",
            f"1={HOST}:{peer}",
            "--listen",
            f"1={HOST}:{api}",
            "--data",
            str(self.directory / "data"),
        ]
        for keys in (old, new):
            run(BINARY, ["init", str(keys), *options])
        shutil.copytree(old / "node-1", node)
        for name in ("node.pem", "node.key", "ca.pem"):
            shutil.copy(new / "node-1" / name, node)
            shutil.copy(new / "node-1" / name, old / "node-1")
        for name in ("ca.key", "ca.pem"):
            shutil.copy(new / name, old)
        (old / "node-1" / "node.pem").unlink()
        run(BINARY, ["init", str(old), *options])
        for name in ("node.pem", "node.key"):
            shutil.copy(old / "node-1" / name, node)
        command = [BINARY, "serve", "--config", node / "campanile.toml"]
        self.addCleanup(self.enterContext(subprocess.Popen(command, env=environment(), stderr=subprocess.DEVNULL)).kill)
        client = [
            "-e",
            f"https://{HOST}:{api}",
            "--ca",
            str(new / "ca.pem"),
            "--token",
            (old / "admin.token").read_text(),
        ]
        wait_for("a healthy node", lambda: "nothing is wrong" in run(BINARY, [*client, "doctor"]).stdout)
