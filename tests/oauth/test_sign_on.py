"""Single sign-on at a real provider, through nginx with the block from the console's guide."""

import json
import re
import socket
import subprocess
import urllib.error
import urllib.request
import uuid
from http.cookiejar import CookieJar
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest

from support.case import QUEUE, Case
from support.harness import (
    DEADLINE_SECONDS,
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    ROOT,
    free_ports,
    wait_for,
)
from support.programs import npm_project

ADDRESS = "ada@example.test"
GROUPS = [str(uuid.uuid5(uuid.NAMESPACE_OID, str(number))) for number in range(200)]
PEOPLE = {
    "ada": {"email": ADDRESS, "email_verified": True, "groups": GROUPS},
    "bob": {"email": "bob@example.test", "groups": GROUPS[-40:]},
    "eve": {"email": ADDRESS, "email_verified": False, "groups": GROUPS[:1]},
}
GRANTS = dict.fromkeys(GROUPS, "viewer") | {GROUPS[-1]: "admin"}
LARGE_TOKENS = {"conformIdTokenClaims": False, "formats": {"bitsOfOpaqueRandomness": 6 * 1700}}
"""All claims are in the ID token, and a refresh token has 1,700 bytes."""


class Browser:
    def __init__(self, root):
        self.root = root
        self.jar = CookieJar()
        cookies = urllib.request.HTTPCookieProcessor(self.jar)
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), cookies)

    def open(self, request, data=None):
        try:
            return self.opener.open(request, data, DEADLINE_SECONDS)
        except urllib.error.HTTPError as error:
            return error

    def send(self, method, path, body=None):
        origin = self.root.removesuffix("/jobs")
        headers = {"campanile-session": "1", "content-type": "application/json", "origin": origin}
        data = None if body is None else json.dumps(body).encode()
        with self.open(urllib.request.Request(self.root + path, data, headers, method=method)) as response:
            is_json = "json" in response.headers.get("content-type", "")
            return response.status, json.load(response) if is_json else response.read()

    def sign_in(self, person):
        self.jar.clear()
        _, started = self.send("POST", "/v1/session:start", {"provider": "corp", "return_to": f"{self.root}/console/"})
        url = started["url"]
        for form in (None, {"prompt": "login", "login": person, "password": "any"}, {"prompt": "consent"}):
            with self.open(url, form and urlencode(form).encode()) as page:
                url = page.url
        return self.send("POST", "/v1/session:finish", dict(parse_qsl(urlsplit(url).query)))

    def renew(self):
        return self.send("POST", "/v1/session:renew")[0]

    def write(self):
        """Returns the status of a write, with 200 for any success."""
        status, _ = self.send("PUT", f"{DEFAULT}/tasks/report", {"target": QUEUE})
        return 200 if status == 201 else status

    def cookies(self):
        return {cookie.name: cookie.value for cookie in self.jar if cookie.name.startswith("campanile")}


@pytest.mark.requires("node", "npm", "nginx")
class SignOn(Case):
    def setUp(self):
        super().setUp()
        self.provider_port, proxy_port = free_ports(2)
        self.cluster = self.new_cluster("--issuers", "issuers.toml", keys=())
        [self.node] = self.cluster.nodes
        self.browser = Browser(f"http://{HOST}:{proxy_port}/jobs")
        self.configure()
        block = re.search(r"```nginx\n(.*?)```", (ROOT / "docs/guide/console.md").read_text(), re.DOTALL)[1]
        paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        server = f"server {{ listen {HOST}:{proxy_port}; {block.replace(':7701', f':{self.node.port}')} }}"
        (self.directory / "nginx.conf").write_text(
            f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {server} }}"
        )
        self.serve(proxy_port, "nginx", "-e", "stderr", "-p", self.directory, "-c", "nginx.conf")

    def serve(self, port, *command):
        process = self.enterContext(subprocess.Popen(command))
        self.addCleanup(process.kill)

        def listens():
            self.assertIsNone(process.poll())
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        wait_for(command[0], listens)

    def replace_file(self, name, text):
        (self.directory / "new").write_text(text)
        (self.directory / "new").replace(self.directory / name)

    def configure(self, setting="", grants=GRANTS):
        roles = "\n".join(f'"{group}" = [{{ role = "{role}" }}]' for group, role in grants.items())
        issuers = f"""
            [corp]
            issuer = "http://{HOST}:{self.provider_port}"
            audience = "campanile"
            keys = "http://{HOST}:{self.provider_port}/jwks"
            name = "email"
            {setting}
            [corp.grants]
            {roles}
            [corp.sign_in]
            console_urls = ["{self.browser.root}/console/"]
            params = {{ scope = "openid email groups offline_access", prompt = "consent" }}
        """
        self.replace_file("issuers.toml", issuers)

    def tell_provider(self, **state):
        self.replace_file("provider.json", json.dumps({"people": PEOPLE, "answers": {}, **state}))

    def start_provider(self, **settings):
        self.tell_provider(settings=settings)
        arguments = [str(self.provider_port), f"{self.browser.root}/console/", self.directory / "provider.json"]
        self.serve(self.provider_port, "node", npm_project("tests/oauth") / "sign-on.mjs", *arguments)

    def start_node(self, keys=KEY_ARGUMENTS):
        self.node.arguments += keys
        self.cluster.start()

    def sign_in(self, person):
        status, answer = self.browser.sign_in(person)
        self.assertEqual(status, 200, answer)

    def assert_refused(self, person, code, why):
        _, problem = self.browser.sign_in(person)
        self.assertEqual((problem.get("code"), self.browser.cookies()), (code, {}), problem)
        self.assertIn(why, problem["detail"])

    def test_claims_and_200_groups_come_from_user_info(self):
        self.start_provider()
        self.start_node()
        self.sign_in("ada")
        self.assertEqual(self.browser.send("GET", "/v1/session")[1]["name"], f"jwt:corp:{ADDRESS}")
        self.assertEqual(self.browser.write(), 200)
        self.tell_provider(people={"ada": {**PEOPLE["ada"], "groups": GROUPS[:-1]}})
        self.assertEqual((self.browser.renew(), self.browser.write()), (204, 403))

        self.tell_provider(answers={"/me": [200, {"sub": "ada", **PEOPLE["ada"]}]})
        self.assert_refused("bob", "unauthenticated", "does not have the ID token's `sub`")

        self.tell_provider()
        self.sign_in("eve")
        wait_for("a warning", lambda: "an unverified address names this caller" in self.node.log.read_text())

    def test_only_a_verified_address_decides_access(self):
        self.configure('groups = "email"', {ADDRESS: "admin", "bob@example.test": "admin"})
        self.start_provider()
        self.start_node()
        self.assert_refused("eve", "unauthenticated", "is an unverified address")
        for person in ("bob", "ada"):
            self.sign_in(person)
            self.assertEqual(self.browser.write(), 200)
        self.tell_provider(people={"ada": PEOPLE["eve"]})
        self.assertEqual((self.browser.renew(), self.browser.cookies()), (401, {}))

    def test_a_refusal_ends_a_session_and_an_outage_does_not(self):
        self.start_provider()
        self.start_node()
        self.sign_in("ada")
        for outage in (
            {"/token": [429, {"error": "too_many_requests"}]},
            {"/token": [500, {"error": "invalid_grant"}]},
            {"/token": [401, {"error": "invalid_client"}]},
            # The provider has replaced the refresh token by then.
            {"/me": [503, "down"]},
        ):
            self.tell_provider(answers=outage)
            self.assertEqual(self.browser.renew(), 503, outage)
            self.tell_provider()
            self.assertEqual(self.browser.renew(), 204, outage)
        for refusal in (
            {"/token": [400, {"error": "invalid_request"}]},
            {"/token": [400, {"error": "interaction_required"}]},
            {"/token": [403, "no"]},
            {"/me": [401, {"error": "invalid_token"}]},
        ):
            self.tell_provider()
            self.sign_in("ada")
            self.tell_provider(answers=refusal)
            self.assertEqual((self.browser.renew(), self.browser.cookies()), (401, {}), refusal)

    @pytest.mark.long
    def test_large_tokens_pass_the_proxy(self):
        self.start_provider(**LARGE_TOKENS)
        self.start_node()
        self.sign_in("bob")
        self.assertEqual((self.browser.write(), self.browser.renew(), self.browser.write()), (200, 204, 200))
        self.assertLess(sum(map(len, self.browser.cookies().values())), 2500)
        self.sign_in("ada")
        self.assertEqual((self.browser.renew(), self.browser.write()), (204, 200))

    def test_without_secret_keys_a_refusal_names_the_flag(self):
        self.start_provider(**LARGE_TOKENS)
        self.start_node(keys=("--tokens", "tokens.toml"))
        self.sign_in("bob")
        self.assertEqual((self.browser.renew(), self.browser.write()), (204, 200))
        self.assert_refused("ada", "limit_exceeded", "--secret-keys")
        self.assert_refused("nameless", "unauthenticated", "claims from UserInfo need --secret-keys")
