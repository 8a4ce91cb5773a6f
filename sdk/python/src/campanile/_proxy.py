"""A forward proxy. This module does no I/O. The credentials must never reach a node, an error or a log."""

import re
from base64 import b64encode
from urllib.parse import unquote_to_bytes

from ._http import Endpoint, head_status

TUNNEL_TIMEOUT = 5.0
"""What a tunnel gets on top of the time to connect, because the proxy first looks the node's name up."""

_URL = re.compile(r"(?:http://|(?!.*://))(?:(.*)@)?(\[[0-9a-f:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?/?", re.IGNORECASE)
_ADVICE = {
    **dict.fromkeys((401, 407), "; check the user and the password in its URL"),
    403: "; it must allow CONNECT to this host and port",
}


class Proxy:
    def __init__(self, url: str) -> None:
        match = _URL.fullmatch(url.strip())
        if not match or not 1 <= (port := int(match[3] or 80)) <= 65535:
            raise ValueError("the proxy must be http://[user:password@]host[:port], also for https nodes")
        host = match[2].encode("idna").decode()
        self.endpoint = Endpoint(f"http://{host}:{port}", False, host.strip("[]"), port, f"{host}:{port}", "")
        self._authorization: dict[str, str] = {}
        if match[1]:
            user, _, password = match[1].partition(":")
            encoded = b64encode(unquote_to_bytes(f"{user}:{password}")).decode()
            self._authorization["proxy-authorization"] = f"Basic {encoded}"
        self.headers = {"cache-control": "no-cache, no-store", "connection": "close", **self._authorization}
        """For a plain HTTP request, which the proxy itself reads. By default, proxies allow tunnels only for TLS."""

    def __str__(self) -> str:
        return self.endpoint.authority

    def tunnel_request(self, node: Endpoint) -> bytes:
        target = f"[{node.host}]:{node.port}" if ":" in node.host else f"{node.host}:{node.port}"
        headers = "".join(f"{name}: {value}\r\n" for name, value in {"host": target, **self._authorization}.items())
        return f"CONNECT {target} HTTP/1.1\r\n{headers}\r\n".encode()


class TunnelReader:
    """Reads the response to `CONNECT`. Nothing follows it, because in TLS the client speaks first."""

    _received = b""

    def feed(self, data: bytes) -> bool:
        """Returns whether the tunnel is open, or raises `OSError`. No data means that the connection has closed."""
        if not data:
            raise OSError("the proxy closed the connection after CONNECT")
        self._received += data
        try:
            status = head_status(self._received)
        except ValueError:
            raise OSError("the proxy gave no HTTP response to CONNECT") from None
        if status and not 200 <= status < 300:
            raise OSError(refusal(status))
        return status is not None


def refusal(status: int) -> str:
    """Describes a response with which the proxy has passed nothing on."""
    return f"the proxy answered {status}{_ADVICE.get(status, '')}"
