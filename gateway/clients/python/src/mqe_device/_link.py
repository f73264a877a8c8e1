"""The HTTP connection to whichever of the gateway's nodes is active, and the delays between attempts."""

from __future__ import annotations

import base64
import math
import random
import re
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPSConnection
from urllib.parse import quote, unquote, urlsplit

from ._errors import AccessDeniedError, DeviceError, InvalidInputError, MovedError
from ._exchange import (
    ForeignPage,
    Response,
    Stream,
    Unavailable,
    exchange,
    interrupt,
    is_readable,
    reset_on_close,
)
from ._messages import check_text

CONNECT_SECONDS = 10.0
# The gateway takes up to 30 seconds for a rejection, or for a put to a remote queue manager.
RESPONSE_SECONDS = 45.0
# The proxy of a sharded gateway can misdirect a request while the device moves between members.
MISDIRECTIONS_MAX = 5
# How long the device does without the batches or the long poll that something on its way has refused.
AVOIDANCE_SECONDS = 600

_DEVICE_ID = re.compile(r"[A-Za-z0-9._%:-]{1,48}")
_URL = re.compile(r"https?://([\w-]{1,63}(\.[\w-]{1,63})*\.?|\[[0-9A-Fa-f:.]+\])(:\d+)?(/[\w./~%-]*)?", re.A)


class Backoff:
    """The time of the next attempt. The delay doubles, with jitter to spread a fleet's attempts."""

    def __init__(self, first: float, longest: float) -> None:
        self._first = first
        self._longest = longest
        self._delay = first
        self._due = time.monotonic()

    def remaining(self) -> float:
        return max(0.0, self._due - time.monotonic())

    def fail(self, retry_after: float) -> None:
        self._due = time.monotonic() + retry_after + random.uniform(self._delay / 2, self._delay)
        self._delay = min(self._delay * 2, self._longest)

    def wait(self, seconds: float) -> None:
        self._due = time.monotonic() + seconds

    def reset(self) -> None:
        self._delay = self._first


class Link:
    """Sends a device's requests. http.client follows no redirects and ignores proxy variables."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        device_id: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        proxy: str | None,
    ) -> None:
        listed = addresses.split(",") if isinstance(addresses, str) else addresses
        self._addresses = [_check_url(address.strip()) for address in listed]
        if not self._addresses:
            raise InvalidInputError("expected at least one address")
        is_secure = [address.startswith("https:") for address in self._addresses]
        if (tls is not None or any(is_secure)) and not all(is_secure):
            raise InvalidInputError("with TLS, every address must start with https://")
        self._tls = ssl.create_default_context() if tls is None and all(is_secure) else tls
        check_text(device_id, _DEVICE_ID, "a device id of 1 to 48 letters, digits and ._%:-")
        self._device_path = "/v1/devices/" + quote(device_id, safe="")
        self.set_token(token)
        # A proxy refuses a response with long headers.
        self._preferences = "mq-separate-properties"
        self._proxy, self._proxy_headers = _parse_proxy(proxy) if proxy else (None, {})
        # A proxy that forwards each request itself may close any connection without notice.
        self._is_forwarded = self._proxy is not None and self._tls is None
        # Whether the current node has answered the probe, and every request since.
        self._is_proven = False
        # Whether the current node marks its responses.
        self._is_marked = False
        # Whether the node that was last reached has batches, which is assumed until one is.
        self._has_batches = True
        self._batches_avoided_until = -math.inf
        self._seconds_max = math.inf
        self._connection: HTTPConnection | None = None
        # The connection of the latest stream from the current node.
        self._lent: HTTPConnection | None = None
        self._was_unavailable = False
        self._misdirections = dict.fromkeys(self._addresses, 0)

    def set_token(self, token: str | None) -> None:
        if token and not re.fullmatch(r"[!-~]([ -~]*[!-~])?", token):
            raise InvalidInputError("the token must be printable ASCII, without a line end or outer spaces")
        self._credentials = {"Authorization": f"Bearer {token}"} if token else {}

    def promise_failure_reports(self) -> None:
        """Ask the gateway to count no other delivery as failed, because it cannot tell why one has ended."""
        self._preferences += ", mq-reported-failures"

    def connect(self) -> HTTPConnection:
        """Return a connection to an active node, trying each address at most once."""
        if self._connection is not None and _is_open(self._connection):
            return self._connection
        self.close()
        failures = []
        retry_after = 0.0
        for _ in self._addresses:
            try:
                self._connection = self._open(self._addresses[0])
                return self._connection
            except Unavailable as error:
                failures.append(f"{self._addresses[0]}: {error}")
                retry_after = max(retry_after, error.retry_after)
                self._leave_node()
        raise Unavailable("; ".join(failures), retry_after)

    def request(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        interrupts: Callable[[], bool] | None = None,
    ) -> Response:
        """Send one request, and raise for the statuses that mean the same for every request.

        While the gateway is silent, `interrupts` is asked whether to give the request up.
        """
        connection = self.connect()
        address = self._addresses[0]
        headers = {**self._credentials, **(headers or {})}
        if path.startswith("/messages/") and method != "DELETE":
            headers["Prefer"] = self._preferences
        try:
            response = self._exchange(connection, method, self._device_path + path, headers, body, interrupts)
        except Unavailable:
            self._is_proven = False
            self.close()
            raise
        if not ("mq-gateway" in response.headers if self._is_marked else response.resembles_gateway()):
            if response.stream is not None:
                response.stream.close()
            self._leave_node()
            raise ForeignPage(response)
        if response.stream is not None:
            # Other requests open a second connection until the stream is released.
            self._connection = None
            self._lent = None if self._is_forwarded else connection
        elif self._is_forwarded:
            self.close()
        self._is_proven &= response.status < 500
        # One 503 may only mean a full queue, which is no reason to leave the node.
        if response.status == 421 or (response.status >= 500 and self._was_unavailable):
            self._leave_node()
        self._was_unavailable = response.status >= 500
        if response.status == 421:
            self._misdirections[address] += 1
            if min(self._misdirections.values()) >= MISDIRECTIONS_MAX:
                raise MovedError(f"{response.describe()}; give the device the address of its new gateway")
        elif response.status < 300:
            self._misdirections[address] = 0
        # Only a 403 with an MQ reason code is about the put rather than the device.
        if response.status == 401 or (response.status == 403 and response.field("reason") is None):
            raise AccessDeniedError(
                f"the gateway refused the device: {response.describe()}; "
                "check its id and its token or certificate, and that it is enrolled and enabled"
            )
        return response

    def has_batches(self) -> bool:
        return self._has_batches and time.monotonic() >= self._batches_avoided_until

    def exchange(
        self,
        query: str,
        headers: Mapping[str, str],
        body: bytes = b"",
        interrupts: Callable[[], bool] | None = None,
    ) -> Response:
        """Send a batch. If that is refused, `has_batches` is False for a while."""
        try:
            response = self.request(
                "POST", f"/exchange?{query}", {"Accept-Encoding": "gzip", **headers}, body, interrupts
            )
        except ForeignPage as page:
            # A firewall may know only the older routes.
            if not page.may_have_arrived:
                self._batches_avoided_until = time.monotonic() + AVOIDANCE_SECONDS
            raise
        if response.status in (400, 404, 405, 413):
            self._batches_avoided_until = time.monotonic() + AVOIDANCE_SECONDS
        return response

    @contextmanager
    def waiting_at_most(self, seconds: float) -> Iterator[None]:
        self._seconds_max = seconds
        try:
            yield
        finally:
            self._seconds_max = math.inf

    def notify(self, path: str, text: str = "", attempts: int = 1) -> None:
        """Send a report that may be lost, and that an older gateway does not know."""
        for _ in range(attempts):
            with suppress(Unavailable, DeviceError):
                if self.request("POST", path, None, text.encode()).status < 500:
                    return

    def abort(self) -> None:
        """Reset the connection. A close would count as a failed delivery of its last message."""
        if self._connection is not None:
            reset_on_close(self._connection.sock)
        self.close()

    def release(self, stream: Stream) -> None:
        """Close a stream, and reuse its connection if possible."""
        stream.close()
        if stream.is_finished and stream.connection is self._lent and self._connection is None:
            self._connection = stream.connection
        else:
            stream.connection.close()

    def interrupt(self) -> None:
        """Make the current request fail, from any thread."""
        connection = self._connection
        if connection is not None:
            interrupt(connection.sock)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _leave_node(self) -> None:
        self.close()
        self._lent = None
        self._is_proven = False
        self._addresses.append(self._addresses.pop(0))

    def _open(self, address: str) -> HTTPConnection:
        host = urlsplit(address).netloc
        timeout = min(CONNECT_SECONDS, self._seconds_max)
        if self._tls is None:
            connection = HTTPConnection(self._proxy or host, timeout=timeout)
        else:
            connection = HTTPSConnection(self._proxy or host, timeout=timeout, context=self._tls)
            if self._proxy:
                connection.set_tunnel(host, headers=self._proxy_headers)
        if self._is_forwarded and self._is_proven:
            return connection
        try:
            # A request without an effect finds a standby or frozen node before an outcome can be in doubt.
            response = self._exchange(connection, "HEAD", "/v1/openapi.json", {}, b"")
            if response.status != 200 or not response.is_json():
                raise ForeignPage(response)
        except Unavailable:
            connection.close()
            raise
        self._is_marked = "mq-gateway" in response.headers
        self._has_batches = "mq-batches" in response.headers
        self._is_proven = True
        if self._is_forwarded:
            connection.close()
        return connection

    def _exchange(
        self,
        connection: HTTPConnection,
        method: str,
        path: str,
        headers: Mapping[str, str],
        body: bytes,
        interrupts: Callable[[], bool] | None = None,
    ) -> Response:
        prefix = urlsplit(self._addresses[0]).path
        if self._is_forwarded:
            prefix = self._addresses[0]
            headers = {**headers, **self._proxy_headers}
        timeout = min(CONNECT_SECONDS if method == "HEAD" else RESPONSE_SECONDS, self._seconds_max)
        return exchange(connection, method, prefix + path, headers, body, timeout, interrupts)


def _parse_proxy(proxy: str) -> tuple[str, dict[str, str]]:
    """Return a forward proxy's host and port, and the header with any credentials."""
    with suppress(ValueError):
        url = urlsplit(proxy)
        credentials, _, host = url.netloc.rpartition("@")
        is_plain = url.scheme == "http" and url.path in ("", "/") and not url.query and not url.fragment
        if is_plain and url.port and _URL.fullmatch(f"http://{host}"):
            encoded = base64.b64encode(unquote(credentials).encode()).decode()
            return host, {"Proxy-Authorization": f"Basic {encoded}"} if credentials else {}
    raise InvalidInputError("the proxy must be a URL such as http://USER:PASSWORD@proxy.example.com:3128")


def _check_url(address: str) -> str:
    with suppress(ValueError):
        if _URL.fullmatch(address) and urlsplit(address).port != 0:
            return address.rstrip("/")
    # The message omits the address, which could contain a password.
    raise InvalidInputError("each address must be a URL such as https://gate.example.com:8080, with no user")


def _is_open(connection: HTTPConnection) -> bool:
    """An idle connection becomes readable only when the other end closes it."""
    return connection.sock is not None and not is_readable(connection.sock, 0)
