"""Real proxies on loopback ports: nginx in front of the gateway, and tinyproxy as a shop's forward proxy."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from gateway_process import Gateway
from support import check, environment, wait_until

NGINX_MAIN = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
"""
# Apart from its files, nginx has its default settings.
NGINX_HTTP = """
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
    server {
        listen 127.0.0.1:%d;
        location / { proxy_pass http://127.0.0.1:%d; }
    }
}
"""
STREAM_MODULE = "load_module /usr/lib/nginx/modules/ngx_stream_module.so;"
NGINX_STREAM = "stream { server { listen 127.0.0.1:%d; proxy_pass 127.0.0.1:%d; } }"


@contextmanager
def nginx(gateway: Gateway, *, is_http: bool = True) -> Iterator[int]:
    """Run nginx in front of the gateway's current HTTP or native listener, and yield its port."""
    folder = gateway.folder / "nginx"
    folder.mkdir(exist_ok=True)
    with _reserve_port() as port:
        if is_http:
            config = NGINX_MAIN + NGINX_HTTP % (port, gateway.ports["http"])
        else:
            config = STREAM_MODULE + NGINX_MAIN + NGINX_STREAM % (port, gateway.ports["devices"])
        (folder / "nginx.conf").write_text(config)
        with _serve(["nginx", "-e", "stderr", "-p", str(folder), "-c", "nginx.conf"], folder, port):
            yield port


@contextmanager
def tinyproxy(folder: Path, login: tuple[str, str] | None) -> Iterator[int]:
    """Run a forward proxy that requires any given user and password, and yield its port."""
    folder.mkdir()
    with _reserve_port() as port:
        config = f"Listen 127.0.0.1\nPort {port}\nTimeout 600\n"
        if login is not None:
            config += f"BasicAuth {' '.join(login)}\n"
        (folder / "tinyproxy.conf").write_text(config)
        with _serve(["tinyproxy", "-d", "-c", "tinyproxy.conf"], folder, port):
            yield port


@contextmanager
def _reserve_port() -> Iterator[int]:
    """Hold a free port. Only a server that names it and sets SO_REUSEADDR can listen on it meanwhile."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


@contextmanager
def _serve(command: list[str], folder: Path, port: int) -> Iterator[None]:
    log = folder / "log"
    with log.open("ab") as output:
        process = subprocess.Popen(command, cwd=folder, env=environment(), stdout=output, stderr=output)

    def is_listening() -> bool:
        check(process.poll() is None, f"{command[0]} did not start:\n{log.read_text()[-2000:]}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_until(command[0], is_listening)
        yield
    finally:
        process.kill()
        process.wait()
