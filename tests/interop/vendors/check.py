"""Runs the classes in mqtt-firmware.md, as printed, against the vendors' own libraries.

usage: check.py PATH/TO/mqe-gateway [CLIENT...]     `.ci/vendors` installs the libraries and runs this.

Each client runs twice, so that it has a new session and then resumes it. Its commands are put while it is offline. It prints
a line for each thing that it receives, and exits when it has them all. This script is the application that answers its requests.
"""

import json
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
MANUAL = HERE.parents[2] / "gateway/docs/reference/mqtt-firmware.md"
DEADLINE_SECONDS = 30
# A Sparkplug B payload with the boolean metric "on".
METRIC = "\x12\x08\x0a\x02on\x20\x0b\x70\x01"


class Failure(Exception):
    """A check or a command has failed."""


@dataclass(frozen=True)
class Command:
    queue: str
    payload: str
    properties: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Client:
    program: list[str]
    device: str
    commands: list[Command]
    # The lines that the client must print, in any order.
    received: list[str]
    # Patterns for the topics that must reach MQ, each with its reply. The named groups become properties of the reply.
    publications: dict[str, Command | None]


def azure(program: list[str], device: str) -> Client:
    return Client(
        program,
        device,
        [
            Command("C2D", "open", {"level": "a&b=50%25 c/d"}),
            Command("METHOD", "7", {"method": "setLevel", "rid": "41"}),
            Command("DESIRED", '{"rate": 5, "$version": 2}', {"version": "2"}),
        ],
        ["message open a&b=50%25 c/d", "method setLevel 7", "desired 5", "twin 3"],
        {
            f"devices/{device}/messages/events/.*": None,
            r"\$iothub/methods/res/200/\?\$rid=41": None,
            r"\$iothub/twin/GET/\?\$rid=(?P<rid>.+)": Command("TWIN", '{"desired": {"limit": 3, "$version": 2}, "reported": {}}'),
        },
    )


def aws(version: str, device: str) -> Client:
    return Client(
        [sys.executable, str(HERE / "aws_device.py"), version],
        device,
        [
            Command("JOB", '{"execution": {"jobId": "job-1"}}'),
            Command("shadow/update/delta", '{"state": {"rate": 5}}'),
            Command("NAMED", '{"state": {"rate": 6}}', {"shadow": "pump-1", "operation": "update", "result": "delta"}),
        ],
        ["job job-1", "delta 5", "named delta 6", "started job-1", "updated"],
        {
            r"\$aws/rules/store/telemetry": None,
            rf"\$aws/things/{device}/jobs/start-next": Command("JOB.START", '{"execution": {"jobId": "job-1"}}'),
            rf"\$aws/things/{device}/jobs/(?P<job>job-1)/update": Command("JOB.UPDATE", "{}"),
        },
    )


CLIENTS = {
    "azure-python": azure([sys.executable, str(HERE / "azure_device.py")], "sensor-1"),
    "azure-node": azure(["node", str(HERE / "azure_device.js")], "sensor-2"),
    "aws-mqtt3": aws("3", "thing-1"),
    "aws-mqtt5": aws("5", "thing-2"),
    "sparkplug": Client(
        ["node", str(HERE / "sparkplug_node.js")],
        "edge-1",
        [Command("NCMD", METRIC), Command("DCMD", METRIC, {"device": "press"})],
        ["ncmd on true", "dcmd press on true"],
        {f"spBv1.0/plant1/{topic}": None for topic in ["NBIRTH/edge-1", "DBIRTH/edge-1/press", "DDATA/edge-1/press", "NDEATH/edge-1"]},
    ),
}


@dataclass(frozen=True)
class Gateway:
    program: str
    folder: Path
    mq_port: int

    def run(self, *args: str) -> str:
        env = {"MQSERVER": f"DEV.APP.SVRCONN/TCP/127.0.0.1({self.mq_port})"}
        done = subprocess.run([self.program, *args], cwd=self.folder, env=env, capture_output=True, text=True, timeout=2 * DEADLINE_SECONDS)
        if done.returncode != 0:
            raise Failure(f"{' '.join(args)}: {done.stdout}{done.stderr}")
        return done.stdout

    def put(self, device: str, command: Command) -> None:
        (self.folder / "payload").write_text(command.payload)
        properties = [f"--property={name}={value}" for name, value in command.properties.items()]
        self.run("amqsput", "--persistent", "--file", "payload", *properties, f"{command.queue}%{device.replace('-', '_')}", "GATE1")

    def take_topics(self) -> Iterator[str]:
        """Drains the queues of the manual's routes, and yields the topic of each publication."""
        for queue in ["STATUS", "OTHER"]:
            for line in self.run("amqsget", queue, "--wait", "0", "--json").splitlines():
                yield json.loads(line)["properties"]["_mqtt_topic"]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def configuration(mq_port: int) -> str:
    classes = re.findall(r"```toml\n(.*?)```", MANUAL.read_text().split("## Firmware settings")[1], re.DOTALL)
    return f"""
        [queue_manager]
        listen = "127.0.0.1:{mq_port}"
        mqsc = ["queues.mqsc"]
        [admin]
        listen = "127.0.0.1:0"
        [devices]
        listen = "127.0.0.1:0"
        require_token = true
        [tls]
        cert_file = "server.pem"
        key_file = "server.key"
        client_ca_file = "ca.pem"
        [mqtt]
        listen = "127.0.0.1:8883"
        tls = true
        identity = "certificate"
    """ + "\n".join(classes)


@contextmanager
def running(program: str, devices: Sequence[str]) -> Iterator[Gateway]:
    with tempfile.TemporaryDirectory() as folder:
        gateway = Gateway(program, Path(folder), free_port())
        gateway.run("certificates", "create", ".", *(f"--device={device}" for device in devices))
        (gateway.folder / "queues.mqsc").write_text("DEFINE QLOCAL(STATUS)\nDEFINE QLOCAL(OTHER)\n")
        (gateway.folder / "mqe-gateway.toml").write_text(configuration(gateway.mq_port))
        gateway.run("check")
        with subprocess.Popen([program, "run"], cwd=folder, stdout=subprocess.DEVNULL, env={"RUST_LOG": "warn"}) as service:
            try:
                gateway.run("status", "--wait", str(DEADLINE_SECONDS))
                for device in devices:
                    gateway.run("devices", "add", device)
                yield gateway
            finally:
                service.terminate()


def check_connection(gateway: Gateway, client: Client) -> None:
    for command in client.commands:
        gateway.put(client.device, command)
    missing = dict(client.publications)
    deadline = time.monotonic() + DEADLINE_SECONDS
    with subprocess.Popen([*client.program, client.device], cwd=gateway.folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            while (process.poll() is None or (missing and process.returncode == 0)) and time.monotonic() < deadline:
                for topic in gateway.take_topics():
                    for pattern in list(missing):
                        if (match := re.fullmatch(pattern, topic)) and (reply := missing.pop(pattern)):
                            gateway.put(client.device, Command(reply.queue, reply.payload, match.groupdict()))
                time.sleep(0.1)
        finally:
            process.kill()
        received = process.communicate()[0].splitlines()
    if process.returncode != 0 or missing or sorted(received) != sorted(client.received):
        raise Failure(
            f"exit status {process.returncode}\n  received {received}\n  expected {client.received}\n  not published {list(missing)}\n"
            + gateway.run("devices", "show", client.device)
        )
    if letters := gateway.run("amqsget", "DEV.DEAD.LETTER.QUEUE", "--wait", "0", "--json"):
        raise Failure(f"dead letters: {letters}")


def main(program: str, names: Sequence[str]) -> int:
    if unknown := set(names) - set(CLIENTS):
        raise Failure(f"unknown clients {sorted(unknown)}; choose from {list(CLIENTS)}")
    failures = 0
    with running(program, [CLIENTS[name].device for name in names]) as gateway:
        for name in names:
            client = CLIENTS[name]
            for connection in ["first", "second"]:
                try:
                    check_connection(gateway, client)
                except Failure as failure:
                    print(f"FAILED {name}, {connection} connection: {failure}", flush=True)
                    failures += 1
                    break
                counts = f"{len(client.commands)} offline commands, {len(client.publications)} publications"
                print(f"ok {name}, {connection} connection: {counts}", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    try:
        sys.exit(main(sys.argv[1], sys.argv[2:] or list(CLIENTS)))
    except Failure as failure:
        sys.exit(f"FAILED {failure}")
