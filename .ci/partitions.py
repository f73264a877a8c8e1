#!/usr/bin/env python3
"""Tests a highly available gateway under network partitions that drop packets silently.

usage: partitions.py PATH/TO/mqe-gateway [SCENARIO...]     Needs root, iproute2 and PostgreSQL's server programs (PG_BIN).

Each scenario has a client, the nodes a and b, the primary p1 and the replicas p2 and p3. Each of these hosts is a network
namespace, and a bridge in a further namespace joins them. The machine's own network is not touched.
"""

import itertools
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

NODES, SERVERS = ["a", "b"], ["p1", "p2", "p3"]
HOSTS = ["client", *NODES, *SERVERS]
ADDRESS = {host: f"192.0.2.{number}" for number, host in enumerate(HOSTS, 1)}
MAC = {host: f"02:00:00:00:00:{number:02x}" for number, host in enumerate(HOSTS, 1)}
UNUSED_MAC = "02:00:00:00:00:ff"
LEASE_SECONDS, DEADLINE_SECONDS = 4, 120
QUEUE = "DEV.QUEUE.1"
# The output of `ha status --json`.
Status = dict[str, Any]


class Failure(Exception):
    """A check or a command has failed."""


def check(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def attempt(command: Sequence[str], stdin: str = "", seconds: int = DEADLINE_SECONDS) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=seconds, cwd="/")
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(command, 1, "", "timed out")


def run(command: Sequence[str]) -> str:
    result = attempt(command)
    check(result.returncode == 0, f"{' '.join(command)}: {result.stdout[-2000:]}{result.stderr}")
    return result.stdout.strip()


def postgres(program: str, *args: str) -> list[str]:
    """Returns a command of PostgreSQL, which refuses to run as root."""
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
    path = Path(os.environ.get("PG_BIN") or (installed[-1] if installed else ""), program)
    return ["setpriv", "--reuid=nobody", "--regid=65534", "--clear-groups", str(path), *args]


class Network:
    def __init__(self, cleanup: ExitStack) -> None:
        self.prefix = f"mqe-{secrets.token_hex(4)}-"
        for host in ["bridge", *HOSTS]:
            run(["ip", "netns", "add", self.prefix + host])
            cleanup.callback(run, ["ip", "netns", "delete", self.prefix + host])
        self.ip("bridge", "link add br0 up type bridge")
        for host in HOSTS:
            self.ip(host, f"link add eth0 address {MAC[host]} type veth peer name to-{host} netns {self.prefix}bridge")
            self.ip("bridge", f"link set to-{host} master br0 up")
            for command in [f"address add {ADDRESS[host]}/24 dev eth0", "link set eth0 up", "link set lo up"]:
                self.ip(host, command)
        self.heal()

    def ip(self, host: str, command: str) -> None:
        run(["ip", "-n", self.prefix + host, *command.split()])

    def on(self, host: str, command: Sequence[str]) -> list[str]:
        return ["ip", "netns", "exec", self.prefix + host, *command]

    def drop(self, senders: Sequence[str], receivers: Sequence[str]) -> None:
        """Drops packets in one direction. They go to a MAC address that nobody has, so the sender gets no error."""
        for sender, receiver in itertools.product(senders, receivers):
            self.ip(sender, f"neighbour replace {ADDRESS[receiver]} lladdr {UNUSED_MAC} nud permanent dev eth0")

    def cut(self, side: Sequence[str], other: Sequence[str]) -> None:
        self.drop(side, other)
        self.drop(other, side)

    def heal(self, hosts: Sequence[str] = HOSTS) -> None:
        for sender, receiver in itertools.permutations(hosts, 2):
            self.ip(sender, f"neighbour replace {ADDRESS[receiver]} lladdr {MAC[receiver]} nud permanent dev eth0")

    def limit(self, host: str, rate: str) -> None:
        for end, device in [(host, "eth0"), ("bridge", f"to-{host}")]:
            run(self.on(end, f"tc qdisc add dev {device} root tbf rate {rate} burst 32kb latency 100ms".split()))


class System:
    """The hosts' processes, and the ledger of the client's puts."""

    def __init__(self, program: str, work: Path, cleanup: ExitStack) -> None:
        self.program, self.work, self.network = program, work, Network(cleanup)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.is_acknowledged: dict[str, bool] = {}
        self.numbers = itertools.count(1)
        self.status: Status = {}
        self.status_text = ""
        cleanup.callback(self.kill_all)

    def set_up(self) -> None:
        self.work.chmod(0o711)
        for server in SERVERS:
            (self.work / server).mkdir(0o700)
            shutil.chown(self.work / server, "nobody")
        run(postgres("initdb", "-D", f"{self.work}/p1/data", "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync"))
        (self.work / "p1/data/pg_hba.conf").write_text("local all all trust\nhost all,replication all 192.0.2.0/24 trust\n")
        with (self.work / "p1/data/postgresql.conf").open("a") as file:
            file.write("listen_addresses = '*'\nsynchronous_standby_names = 'ANY 1 (p1,p2,p3)'\nwal_keep_size = 128MB\n")
        self.start_server("p1")
        for replica in ["p2", "p3"]:
            self.clone(replica, "p1")
        self.sql("p1", "CREATE ROLE gate LOGIN")
        self.sql("p1", "CREATE DATABASE mqe OWNER gate")
        for node in NODES:
            (self.work / f"{node}.toml").write_text(
                f'[store]\ndirectory = "{self.work / node}"\n[ha]\nnode = "{node}"\nlease_ms = {LEASE_SECONDS * 1000}\n'
                f'postgres = "host={",".join(ADDRESS[server] for server in SERVERS)} user=gate dbname=mqe sslmode=disable"\n'
            )
            self.start_node(node)
            self.put_until_acknowledged("a")
        self.wait_until_healthy()

    def spawn(self, host: str, command: Sequence[str]) -> None:
        with (self.work / f"{host}.log").open("a") as log:
            command = self.network.on(host, command)
            self.processes[host] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.work)

    def stop(self, host: str) -> None:
        """Shuts a node down in order, or a server immediately."""
        self.processes[host].send_signal(signal.SIGTERM if host in NODES else signal.SIGQUIT)
        check(self.processes[host].wait(DEADLINE_SECONDS) == 0, f"{host} exited with an error")
        del self.processes[host]

    def kill_all(self) -> None:
        # SIGKILL would leave a server's children and shared memory behind.
        for host, process in self.processes.items():
            process.send_signal(signal.SIGKILL if host in NODES else signal.SIGQUIT)
        for process in self.processes.values():
            process.wait()

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Waits for a condition, and fails if a process exits meanwhile."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            is_met = condition()
            for host, process in self.processes.items():
                check(process.poll() is None, f"{host} exited with {process.returncode} during the wait for {what}")
            if is_met:
                return
            check(time.monotonic() < deadline, f"timed out waiting for {what}")
            time.sleep(0.25)

    def sql(self, server: str, statement: str, database: str = "postgres") -> str:
        return run(postgres("psql", "-XAtq", "-h", str(self.work / server), "-U", "postgres", "-d", database, "-c", statement))

    def wait_for_sql(self, server: str, condition: str, database: str = "postgres") -> None:
        self.wait(f"{condition} on {server}", lambda: self.sql(server, f"SELECT {condition}", database) == "t")

    def start_server(self, server: str) -> None:
        directory = str(self.work / server)
        self.spawn(server, postgres("postgres", "-D", f"{directory}/data", "-k", directory, "-c", f"cluster_name={server}"))
        self.wait(server, lambda: attempt(postgres("pg_isready", "-h", directory, "-U", "postgres")).returncode == 0)

    def clone(self, replica: str, primary: str) -> None:
        shutil.rmtree(self.work / replica / "data", ignore_errors=True)
        args = ["-h", ADDRESS[primary], "-U", "postgres", "-D", f"{self.work}/{replica}/data", "-R", "-c", "fast", "--no-sync"]
        run(self.network.on(replica, postgres("pg_basebackup", *args)))
        self.start_server(replica)
        self.wait_for_replica(replica, primary)

    def wait_for_replica(self, replica: str, primary: str) -> None:
        lsn = self.sql(primary, "SELECT pg_current_wal_flush_lsn()")
        row = f"application_name = '{replica}' AND sync_state = 'quorum' AND flush_lsn >= '{lsn}'"
        self.wait_for_sql(primary, f"EXISTS (SELECT FROM pg_stat_replication WHERE {row})")

    def set_source(self, replica: str, conninfo: str) -> None:
        self.sql(replica, f"ALTER SYSTEM SET primary_conninfo = '{conninfo}'")
        self.sql(replica, "SELECT pg_reload_conf()")

    def promote(self, replica: str) -> None:
        self.sql(replica, "SELECT pg_promote(false)")
        self.wait_for_sql(replica, "NOT pg_is_in_recovery()")

    def gateway(self, host: str, *args: str) -> list[str]:
        return self.network.on(host, [self.program, *args])

    def ha(self, node: str, *args: str) -> str:
        return run(self.gateway(node, "ha", *args, "--config", f"{self.work}/{node}.toml"))

    def start_node(self, node: str) -> None:
        self.spawn(node, [self.program, "run", "--config", f"{node}.toml", "--insecure", "--listen-mq", f"{ADDRESS[node]}:1414"])

    def wait_for_status(self, what: str, condition: Callable[[Status], object]) -> Status:
        def is_met() -> object:
            result = attempt(self.gateway("client", "ha", "status", "--json", "--config", f"{self.work}/b.toml"))
            self.status, self.status_text = json.loads(result.stdout or "{}"), result.stdout + result.stderr
            return self.status and condition(self.status)

        self.wait(what, is_met)
        return self.status

    def wait_until_healthy(self) -> Status:
        return self.wait_for_status("a pair without problems", lambda status: is_pair(status) and not status["problems"])

    def wait_for_problem(self, *texts: str) -> None:
        self.wait_for_status(
            f"a pair with the problem {texts}",
            lambda status: is_pair(status) and any(all(text in problem for text in texts) for problem in status["problems"]),
        )

    def tool(self, name: str, node: str, *args: str) -> list[str]:
        return self.gateway("client", name, QUEUE, "--connect", f"DEV.APP.SVRCONN/TCP/{ADDRESS[node]}(1414)", *args)

    def put(self, node: str, padding: str = "", seconds: int = 3 * LEASE_SECONDS) -> bool:
        body = f"message-{next(self.numbers)}-{padding}"
        self.is_acknowledged[body] = attempt(self.tool("amqsput", node, "--persistent"), body + "\n", seconds).returncode == 0
        return self.is_acknowledged[body]

    def put_until_acknowledged(self, *nodes: str, count: int = 10) -> None:
        for _ in range(count):
            self.wait(f"a put at {' or '.join(nodes)}", lambda: any(self.put(node) for node in nodes))

    @contextmanager
    def load(self) -> Iterator[None]:
        """Keeps putting messages at both nodes, whatever their roles."""
        is_done = threading.Event()

        def keep_putting(node: str) -> None:
            while not is_done.wait(0.2):
                self.put(node)

        threads = [threading.Thread(target=keep_putting, args=[node]) for node in NODES]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            is_done.set()
            for thread in threads:
                thread.join()

    def check_ledger(self) -> str:
        self.put_until_acknowledged(*NODES)
        active = self.wait_for_status("a pair", is_pair)["active"]
        received = Counter(run(self.tool("amqsget", active, "--wait", "2")).splitlines())
        faults = {
            "lost": [body for body, is_acknowledged in self.is_acknowledged.items() if is_acknowledged and body not in received],
            "duplicated": [body for body, count in received.items() if count > 1],
            "never put": [body for body in received if body not in self.is_acknowledged],
        }
        report = "; ".join(f"{fault}: {[body[:20] for body in bodies]}" for fault, bodies in faults.items() if bodies)
        check(not report, report)
        acknowledged = sum(self.is_acknowledged.values())
        return f"{acknowledged} acknowledged and {len(received) - acknowledged} unacknowledged messages arrived once"


def is_pair(status: Status) -> bool:
    return sorted(node["role"] for node in status["nodes"] if not node["is_silent"]) == ["active", "standby"]


def other_than(node: str) -> str:
    return NODES[1 - NODES.index(node)]


def node_cut_from_database(system: System) -> None:
    network = system.network
    with system.load():
        for drops_requests, drops_replies in [(True, True), (True, False), (False, True)]:
            active = system.wait_until_healthy()["active"]
            network.drop([active], SERVERS if drops_requests else [])
            network.drop(SERVERS if drops_replies else [], [active])
            system.put_until_acknowledged(other_than(active))
            check(not system.put(active), f"{active} acknowledged a put without the database")
            network.heal()
        system.wait_until_healthy()


def node_cut_from_clients(system: System) -> None:
    before = system.wait_until_healthy()
    active, standby = before["active"], other_than(before["active"])
    with system.load():
        system.network.cut([active], ["client"])
        check(not system.put(active), "the partition lets a put through")
        check(system.wait_until_healthy()["epoch"] == before["epoch"], f"{active} did not stay active")
        system.ha(standby, "switch")
        system.put_until_acknowledged(standby)
        system.network.heal()
        system.wait_until_healthy()


def stale_primary(system: System) -> None:
    replicas = ["p2", "p3"]
    with system.load():
        system.network.cut(["p1"], ["client", *NODES, *replicas])
        # A replica's position is final only when its receiver has ended.
        for replica in replicas:
            system.set_source(replica, "")
            system.wait_for_sql(replica, "NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")
        follower, primary = sorted(replicas, key=lambda name: int(system.sql(name, "SELECT pg_last_wal_receive_lsn() - '0/0'")))
        system.promote(primary)
        system.set_source(follower, f"host={ADDRESS[primary]} user=postgres")
        system.put_until_acknowledged(*NODES)
        system.network.heal()
        for node in NODES * 2:
            system.stop(node)
            system.start_node(node)
            system.wait_for_status("a pair", is_pair)
            system.sql(primary, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'gate'")
            system.put_until_acknowledged(*NODES)
            system.wait_for_problem(f"{ADDRESS['p1']}:5432 is a stale primary")


def site_cut_off(system: System) -> None:
    old = system.wait_until_healthy()["active"]
    new, site = other_than(old), [old, "p1", "p2"]
    # In this order, the other node has seen nothing that p3 lacks, so it has no reason to refuse p3.
    system.network.cut(site, [new])
    system.wait_for_replica("p3", "p1")
    system.network.cut(site, ["p3"])
    system.put_until_acknowledged(old, count=20)
    last_step = system.sql("p1", "SELECT seq FROM mqe_gate1.head", "mqe")
    for server in ["p1", "p2"]:
        system.stop(server)
    system.promote("p3")
    system.network.cut([old], ["p2"])
    system.network.heal([new, "p2", "p3"])
    system.clone("p2", "p3")
    system.put_until_acknowledged(new, count=20)
    # Once the lost step numbers have been used again, they no longer reveal the loss.
    system.wait_for_sql("p3", f"seq > {last_step} + 10 FROM mqe_gate1.head", "mqe")
    system.network.heal()
    system.wait_for_problem("has lost acknowledged writes", f"Node {old} has set its files aside")
    for node in [old, new]:
        system.stop(node)
    system.ha(old, "recover")
    for node in NODES:
        system.start_node(node)
    system.wait_until_healthy()


def slow_link(system: System) -> None:
    before = system.wait_until_healthy()
    active, standby = before["active"], other_than(before["active"])
    for node in NODES:
        system.network.limit(node, "10mbit")
    check(system.put(active, secrets.token_hex(2_000_000), DEADLINE_SECONDS), "the put of 4 MB failed")
    step = system.wait_for_status("a pair", is_pair)["seq"]
    system.wait_for_status(
        "the standby to catch up",
        lambda status: any(node["node"] == standby and node["seq"] >= step and node["lag_bytes"] == 0 for node in status["nodes"]),
    )
    check(system.wait_until_healthy()["epoch"] == before["epoch"], "the epoch has changed")
    # The ledger is then checked against the standby's copy.
    system.ha(standby, "switch")


SCENARIOS = {test.__name__: test for test in [node_cut_from_database, node_cut_from_clients, stale_primary, site_cut_off, slow_link]}


def passes(program: str, name: str) -> bool:
    with tempfile.TemporaryDirectory(prefix="mqe-partitions-") as work, ExitStack() as cleanup:
        system = System(program, Path(work), cleanup)
        try:
            system.set_up()
            SCENARIOS[name](system)
            print(f"{name}: {system.check_ledger()}", flush=True)
            return True
        except (Failure, subprocess.TimeoutExpired) as failure:
            for log in sorted(system.work.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-25:], sep="\n")
            print(f"--- the last ha status\n{system.status_text}\n{name}: FAILED: {failure}", flush=True)
    return False


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(SCENARIOS):
        sys.exit(f"{__doc__}\nScenarios: {', '.join(SCENARIOS)}")
    for name in [name for name in os.environ if name.startswith(("PG", "MQ")) and name != "PG_BIN"]:
        del os.environ[name]
    # An exception runs the cleanup, which the default action would skip.
    for number in [signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, signal.default_int_handler)
    results = [passes(os.path.abspath(sys.argv[1]), name) for name in sys.argv[2:] or SCENARIOS]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
