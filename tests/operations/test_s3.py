"""S3 as it is deployed, against a mock of AWS on loopback: sources of keys, checksums, encryption, TLS and errors."""

import base64
import hashlib
import json
import os
import ssl
import subprocess
from types import SimpleNamespace
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest

from support.backups import BUCKET, BackupCase
from support.harness import BINARY, DEADLINE_SECONDS, HOST, Receiver, environment

ROLES = "/latest/meta-data/iam/security-credentials/"
ENCRYPTION = "x-amz-server-side-encryption"


def error(status, code, message, **headers):
    return status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode(), headers


class Aws(Receiver):
    """The bucket `backups`, which needs checksums as under Object Lock, and the services that give out keys.

    Signatures are not checked: the tests with MinIO do that.
    """

    def __init__(self, tls):
        super().__init__(self.route, tls)
        self.objects = {}
        self.signed = []
        self.unsigned = []
        self.refuse = lambda _: None
        self.expiration = "2100-01-01T00:00:00Z"

    def route(self, sent):
        url = urlsplit(sent.path)
        request = SimpleNamespace(method=sent.method, path=unquote(url.path), headers=sent.headers, body=sent.body)
        request.query = dict(parse_qsl(url.query))
        is_signed = "X-Amz-Signature" in request.query
        (self.signed if is_signed else self.unsigned).append(request)
        return self.refuse(request) or (self.bucket if is_signed else self.keys)(request)

    def bucket(self, request):
        objects = self.objects
        key = request.path.removeprefix("/backups").removeprefix("/")
        if request.method == "PUT":
            if request.headers["content-md5"] != base64.b64encode(hashlib.md5(request.body).digest()).decode():
                return error(400, "InvalidRequest", "Content-MD5 is required")
            objects[key] = request.body
        elif request.method == "DELETE":
            del objects[key]
        elif key:
            return 200, objects[key], {}
        else:
            details = "<LastModified>2026-01-01T00:00:00Z</LastModified><ETag>e</ETag><Size>1</Size>"
            items = "".join(f"<Contents><Key>{name}</Key>{details}</Contents>" for name in sorted(objects))
            namespace = "http://s3.amazonaws.com/doc/2006-03-01/"
            return 200, f'<ListBucketResult xmlns="{namespace}">{items}</ListBucketResult>'.encode(), {}
        return 200, b"", {}

    def keys(self, request):
        keys = {"AccessKeyId": f"key-{len(self.unsigned)}", "SecretAccessKey": "hush"}
        keys["Expiration"] = self.expiration
        if request.path == "/sts":
            text = "".join(f"<{name}>{value}</{name}>" for name, value in (keys | {"SessionToken": "session"}).items())
            text = f"<Credentials>{text}</Credentials>"
        else:
            text = {"/latest/api/token": "ticket", ROLES: "role\n"}.get(request.path)
        return 200, (text or json.dumps(keys | {"Token": "session"})).encode(), {}


class AwsCase(BackupCase):
    def setUp(self):
        super().setUp()
        self.location = BUCKET
        os.environ["HOME"] = str(self.directory)
        self.serve()

    def serve(self, tls=None):
        self.aws = self.enterContext(Aws(tls))
        self.url = self.aws.url
        os.environ.update(AWS_ENDPOINT_URL=self.url, AWS_ENDPOINT_URL_STS=f"{self.url}/sts")

    def list(self, status=0, **variables):
        """Runs `backup list`, which needs no cluster, and returns all that it printed."""
        options = {"env": environment() | variables, "capture_output": True, "text": True, "timeout": DEADLINE_SECONDS}
        result = subprocess.run([BINARY, "backup", "list", self.location], check=False, **options)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def write(self, name, text):
        (self.directory / name).parent.mkdir(exist_ok=True)
        (self.directory / name).write_text(text)
        return str(self.directory / name)


class Keys(AwsCase):
    def setUp(self):
        super().setUp()
        del os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]

    def used(self):
        """The key and the session token of each request to the bucket."""
        queries = [request.query for request in self.aws.signed]
        return [(query["X-Amz-Credential"].split("/")[0], query.get("X-Amz-Security-Token")) for query in queries]

    def test_a_web_identity_assumes_its_role(self):
        self.list(AWS_ROLE_ARN="arn:aws:iam::1:role/r", AWS_WEB_IDENTITY_TOKEN_FILE=self.write("token", "a+b\n"))
        (request,) = self.aws.unsigned
        expected = {"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15", "RoleSessionName": "campanile"}
        expected |= {"RoleArn": "arn:aws:iam::1:role/r", "WebIdentityToken": "a+b"}
        self.assertEqual(dict(parse_qsl(request.body.decode())), expected)
        self.assertEqual(self.used(), [("key-1", "session")])

    def test_a_container_is_asked_with_its_token(self):
        os.environ.update(AWS_CONTAINER_CREDENTIALS_FULL_URI=f"{self.url}/pod", AWS_CONTAINER_AUTHORIZATION_TOKEN="a")
        self.list()
        self.list(AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=self.write("token", "b\n"))
        self.assertEqual([request.headers["authorization"] for request in self.aws.unsigned], ["a", "b"])
        self.assertEqual(self.used(), [("key-1", "session"), ("key-2", "session")])

    def test_the_instance_service_is_asked_at_the_address_that_a_variable_names(self):
        self.list(AWS_EC2_METADATA_SERVICE_ENDPOINT=f"{self.url}/")
        asked = [(one.method, one.path, one.headers["x-aws-ec2-metadata-token"]) for one in self.aws.unsigned]
        expected = [("PUT", "/latest/api/token", None), ("GET", ROLES, "ticket"), ("GET", f"{ROLES}role", "ticket")]
        self.assertEqual((asked, self.used()), (expected, [("key-3", "session")]))

    def test_a_profile_is_read_from_the_credentials_file(self):
        text = "[default]\naws_access_key_id=a\naws_secret_access_key=x\n\n[partial]\naws_access_key_id=b\n"
        text += "[prod]\r\naws_access_key_id = c\r\naws_secret_access_key = x\r\naws_session_token = t==\r\n"
        self.list(AWS_SHARED_CREDENTIALS_FILE=self.write(".aws/credentials", text))
        self.list(AWS_PROFILE="prod")
        self.assertIn("has no [partial] with", self.list(1, AWS_PROFILE="partial"))
        self.assertEqual(self.used(), [("a", None), ("c", "t==")])

    def test_a_service_that_fails_once_is_asked_again(self):
        identity = {"AWS_ROLE_ARN": "r", "AWS_WEB_IDENTITY_TOKEN_FILE": self.write("token", "t")}
        refusals = []
        self.aws.refuse = lambda _: refusals and refusals.pop()
        for variables, refusal in [
            (identity, error(400, "IDPCommunicationError", "No answer")),
            ({"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.url}/pod"}, (429, b"", {})),
            ({"AWS_EC2_METADATA_SERVICE_ENDPOINT": self.url}, (503, b"", {})),
        ]:
            refusals.append(refusal)
            self.list(**variables)
        self.assertEqual([key for key, _ in self.used()], ["key-2", "key-4", "key-8"])

    def test_profiles_are_read_as_the_tools_of_aws_write_them(self):
        keys = "aws_access_key_id: {}\naws_secret_access_key = x\n".format
        self.write(".aws/credentials", f"[c] # note\n; aws_access_key_id = old\n{keys('c')}")
        text = f'[profile c]\ncredential_process = false\n[profile "d e"]\n{keys("d")}'
        text += f"[profile web]\nrole_arn = r\nweb_identity_token_file = {self.write('token', 't')}\n"
        self.write(".aws/config", text)
        for name in ("c", "d e", "web"):
            self.list(AWS_PROFILE=name)
        self.list(AWS_CONFIG_FILE=self.write("other", f"[default]\n{keys('f')}"))
        self.assertEqual([key for key, _ in self.used()], ["c", "d", "key-1", "f"])

    def test_a_credential_process_runs_without_a_shell(self):
        keys = '{"Version": 1, "AccessKeyId": "%s", "SecretAccessKey": "hush", "SessionToken": "%s"}'
        self.write(".aws/config", f"[profile p]\ncredential_process = printf '{keys}' p $HOME;\n")
        self.list(AWS_PROFILE="p")
        self.assertEqual(self.used(), [("p", "$HOME;")])
        for command, reason in [
            ("false hush", "exit status: 1"),
            ("echo hush", "has no AccessKeyId"),
            ("yes hush", "more than 65536 bytes"),
            ("echo 'hush", "unclosed quote"),
            ("./missing hush", "cannot run ./missing"),
        ]:
            self.write(".aws/config", f"[profile p]\ncredential_process = {command}\n")
            printed = self.list(1, AWS_PROFILE="p")
            self.assertIn(reason, printed)
            self.assertNotIn("hush", printed)

    def test_only_a_profile_without_credential_settings_leads_to_the_next_source(self):
        text = "[default]\ncredential_process = false\n[profile plain]\nregion = us-east-1\n"
        config = self.write(".aws/config", f"{text}[profile role]\nrole_arn = r\nsource_profile = default\n")
        os.environ["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = f"{self.url}/pod"
        self.assertIn("role_arn", self.list(1, AWS_PROFILE="role"))
        self.assertIn("has no [typo]", self.list(1, AWS_PROFILE="typo"))
        self.list(AWS_PROFILE="plain")
        self.list(AWS_CONFIG_FILE=config)
        self.assertEqual(self.used(), [("key-1", "session"), ("key-2", "session")])

    def test_static_keys_come_first(self):
        container = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.url}/pod"}
        self.list(AWS_ACCESS_KEY_ID="static", AWS_SECRET_ACCESS_KEY="x", **container)
        self.assertEqual((self.aws.unsigned, self.used()), ([], [("static", None)]))

    def test_a_refusal_is_reported_without_the_keys(self):
        identity = {"AWS_ROLE_ARN": "r", "AWS_WEB_IDENTITY_TOKEN_FILE": str(self.directory / "token")}
        self.assertRegex(self.list(1, **identity), "web identity: cannot read .*token")
        self.write("token", "t")
        self.aws.refuse = lambda _: error(403, "AccessDenied", "Not authorized")
        self.assertRegex(self.list(1, **identity), r"web identity: .*403.*\(AccessDenied\): Not authorized")
        self.aws.refuse = lambda _: (200, b'{"AccessKeyId": ["hush"]}', {})
        printed = self.list(1, AWS_CONTAINER_CREDENTIALS_FULL_URI=f"{self.url}/pod")
        self.assertIn("the answer has no AccessKeyId", printed)
        self.assertNotIn("hush", printed)

    def test_a_node_reads_its_token_for_each_backup_and_renews_keys_that_expire(self):
        os.environ.update(AWS_ROLE_ARN="r", AWS_WEB_IDENTITY_TOKEN_FILE=self.write("token", "first"))
        self.start()
        self.put("backup", {"backup": {"to": BUCKET}}, retry={"max_attempts": 1})
        self.ended("backup", "succeeded")
        self.assertEqual(set(self.used()), {("key-1", "session")})
        self.write("token", "second")
        self.aws.expiration = "2000-01-01T00:00:00Z"
        self.aws.signed = []
        self.ended("backup", "succeeded")
        self.assertIn(b"WebIdentityToken=second", self.aws.unsigned[-1].body)
        self.assertEqual(len(set(self.used())), len(self.used()))


class Requests(AwsCase):
    def test_each_file_has_a_signed_checksum_and_the_requested_encryption(self):
        self.start()
        for variables, algorithm, key in [
            ({}, None, None),
            ({"AWS_SSE_KMS_KEY_ID": "alias/k"}, "aws:kms", "alias/k"),
            ({"AWS_SSE_KMS_KEY_ID": "", "AWS_SERVER_SIDE_ENCRYPTION": "AES256"}, "AES256", None),
        ]:
            os.environ.update(variables)
            self.aws.signed.clear()
            self.backup("--keep", "1")
            self.assertEqual(list(self.verified().values()), ["verified"])
            for request in self.aws.signed:
                found = (request.headers[ENCRYPTION], request.headers[f"{ENCRYPTION}-aws-kms-key-id"])
                self.assertEqual(found, (algorithm, key) if request.method == "PUT" else (None, None))
                sent = {name.lower() for name in request.headers if name.lower().startswith(("x-amz", "content-md5"))}
                self.assertEqual(set(request.query["X-Amz-SignedHeaders"].split(";")), {"host", *sent})

    def test_a_custom_endpoint_can_have_virtual_hosts(self):
        # With a proxy, the name is never resolved.
        variables = {"AWS_ENDPOINT_URL": f"http://localhost:{self.aws.server_port}", "HTTP_PROXY": self.url}
        self.list(**variables)
        self.list(**variables, AWS_VIRTUAL_HOSTED_STYLE_REQUEST="true")
        asked = [(request.headers["host"].split(":")[0], request.path) for request in self.aws.signed]
        self.assertEqual(asked, [("localhost", "/backups/"), ("backups.localhost", "/")])

    @pytest.mark.requires("openssl")
    def test_the_certificates_of_the_system_are_trusted(self):
        for name, options in {"ca": "", "s3": " -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"}.items():
            request = f"openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN={name} -keyout {name}.key"
            request += f" -out {name}.pem -addext subjectAltName=IP:{HOST}{options}"
            subprocess.run(request.split(), cwd=self.directory, capture_output=True, check=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.directory / "s3.pem", self.directory / "s3.key")
        self.serve(tls)
        os.environ["SSL_CERT_FILE"] = str(self.directory / "ca.pem")
        self.list()
        del os.environ["SSL_CERT_FILE"]
        self.assertIn("UnknownIssuer", self.list(1))
        self.list(AWS_CA_BUNDLE=str(self.directory / "ca.pem"))

    def test_errors_have_the_servers_explanation_and_the_region(self):
        self.aws.refuse = lambda _: error(400, "InvalidRequest", "Use &quot;a&quot; &amp;\nb")
        self.assertIn('(InvalidRequest): Use "a" & b', self.list(1))
        self.aws.refuse = lambda _: error(301, "PermanentRedirect", "Moved", **{"x-amz-bucket-region": "eu-west-1"})
        self.assertIn("the bucket is in the region eu-west-1, so set AWS_REGION", self.list(1))
        self.assertNotIn("AWS_REGION", self.list(1, AWS_REGION="eu-west-1"))
        self.assertEqual(len(self.aws.signed), 3)

    def test_a_request_timeout_is_retried(self):
        self.aws.refuse = lambda _: len(self.aws.signed) == 1 and error(400, "RequestTimeout", "Idle")
        self.list()
        self.assertEqual(len(self.aws.signed), 2)

    def test_an_archived_backup_is_unreadable_and_prevents_no_new_one(self):
        self.start()
        archived = self.backup()["id"]
        self.aws.refuse = lambda request: archived in request.path and error(403, "AccessDenied", "Denied")
        self.assertIn("AccessDenied", self.cli("backup", "create", self.location, status=1))
        self.aws.refuse = lambda request: archived in request.path and error(403, "InvalidObjectState", "In Glacier")
        newest = self.backup()["id"]
        printed = self.list(1)
        for expected in (f"{archived} +unreadable", f"{newest} +complete", "In Glacier", "1 of the backups cannot"):
            self.assertRegex(printed, expected)
