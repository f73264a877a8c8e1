"""Stands in for the kubelet and the cluster's DNS in `.ci/kubernetes`, which creates the bridge `pods`.

Usage: kubelet.py DIR

Each container runs as its pod's user, in the read-only directory DIR/images/NAME, with its volumes and its pod's own address.
A pod's status follows its process and its readiness probe. A container that exits is not restarted.
DIR/pods/POD/enter runs a command as the pod's container would.
"""

import base64
import itertools
import json
import os
import shlex
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path
from typing import Any

WORK = Path(sys.argv[1])
BRIDGE_ADDRESS = "10.244.0.1"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

addresses = (f"10.244.1.{number}" for number in itertools.count(1))
dns_records: dict[str, str] = {}


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", *what, "--output=json"))


def read_secret(name: str) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in get("secret", name)["data"].items()}


def read_source(source: Any) -> dict[str, str]:
    """Returns the files of one source of a projected volume."""
    ((kind, reference),) = source.items()
    files: dict[str, str] = read_secret(reference["name"]) if kind == "secret" else get(kind, reference["name"])["data"]
    if "items" in reference:
        return {item["path"]: files[item["key"]] for item in reference["items"]}
    return files


class Pod:
    def __init__(self, manifest: Any) -> None:
        self.name: str = manifest["metadata"]["name"]
        self.spec = manifest["spec"]
        self.directory = WORK / "pods" / self.name
        self.address = next(addresses)
        self.dns_name = f"{self.name}.{self.spec.get('subdomain')}.{manifest['metadata']['namespace']}.svc.cluster.local"
        self.reported: tuple[str, bool] | None = None
        self.directory.mkdir(parents=True)
        self.volumes = {volume["name"]: self.create_volume(volume) for volume in self.spec["volumes"]}
        self.connect()
        for container in self.spec.get("initContainers", []):
            if self.start(container).wait() != 0:
                sys.exit(f"the init container of {self.name} failed")
        (self.container,) = self.spec["containers"]
        self.process = self.start(self.container)

    def create_volume(self, volume: Any) -> Path:
        claim = volume.get("persistentVolumeClaim")
        path: Path = WORK / "volumes" / claim["claimName"] if claim else self.directory / volume["name"]
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
        path.chmod(0o2775)
        for source in volume.get("projected", {}).get("sources", []):
            for name, text in read_source(source).items():
                (path / name).write_text(text)
                (path / name).chmod(volume["projected"]["defaultMode"])
        return path

    def connect(self) -> None:
        link = "pod" + self.address.split(".")[-1]
        run("ip", "netns", "add", self.address)
        run("ip", "link", "add", link, "up", "master", "pods", "type", "veth", "peer", "eth0", "netns", self.address)
        run("ip", "-n", self.address, "address", "add", f"{self.address}/16", "dev", "eth0")
        for device in "lo", "eth0":
            run("ip", "-n", self.address, "link", "set", device, "up")
        dns_records[self.dns_name] = self.address

    def start(self, container: Any) -> subprocess.Popen[bytes]:
        root = WORK / "images" / container["image"].split(":")[0]
        image = json.loads(root.with_suffix(".json").read_text())
        steps = [["hostname", self.name], ["mount", "--bind", "-o", "ro", str(root), str(root)]]
        steps += [["mount", "--rbind", path, f"{root}{path}"] for path in ("/dev", "/proc")]
        for mount in container["volumeMounts"]:
            Path(f"{root}{mount['mountPath']}").mkdir(parents=True, exist_ok=True)
            access = "ro" if mount.get("readOnly") else "rw"
            steps.append(["mount", "--bind", "-o", access, str(self.volumes[mount["name"]]), f"{root}{mount['mountPath']}"])
        environment = ["PATH=/usr/bin"]
        for variable in container.get("env", []):
            reference = variable["valueFrom"]["secretKeyRef"]
            environment.append(f"{variable['name']}={read_secret(reference['name'])[reference['key']]}")
        user = self.spec["securityContext"]
        steps.append(
            ["exec", "env", "-i", *environment, "unshare", f"--root={root}", f"--wd={image['WorkingDir']}"]
            + [f"--setuid={user['runAsUser']}", f"--setgid={user['runAsGroup']}", "--"]
        )
        script = "\n".join(map(shlex.join, steps)) + ' "$@"'
        namespaces = ["nsenter", f"--net=/run/netns/{self.address}", "unshare", "--mount", "--uts"]
        enter = self.directory / "enter"
        enter.write_text(f'#!/bin/sh\nexec {shlex.join([*namespaces, "sh", "-ec", script, "sh"])} "$@"\n')
        enter.chmod(0o700)
        command = container.get("command") or image["Entrypoint"] + image["Cmd"]
        with open(WORK / f"{self.name}.log", "a") as log:
            return subprocess.Popen([enter, *command, *container.get("args", [])], stdout=log, stderr=log)

    def passes(self, probe_name: str) -> bool:
        if probe_name not in self.container:
            return True
        probe = self.container[probe_name]["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == probe["port"])
        try:
            HTTP.open(f"http://{self.address}:{port}{probe['path']}", timeout=5).close()
        except OSError:
            return False
        return True

    def report(self) -> None:
        phase = {None: "Running", 0: "Succeeded"}.get(self.process.poll(), "Failed")
        is_ready = phase == "Running" and all(map(self.passes, ["startupProbe", "livenessProbe", "readinessProbe"]))
        if (phase, is_ready) == self.reported:
            return
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": phase, "podIP": self.address, "conditions": [ready]}
        # This fails if the pod has just been deleted.
        patch = ["kubectl", "patch", "pod", self.name, "--subresource=status", "--patch", json.dumps({"status": status})]
        if subprocess.run(patch).returncode == 0:
            self.reported = (phase, is_ready)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(self.spec["terminationGracePeriodSeconds"])
        del dns_records[self.dns_name]
        run("ip", "netns", "delete", self.address)
        shutil.rmtree(self.directory)


def serve_dns() -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((BRIDGE_ADDRESS, 53))
    while True:
        query, client = server.recvfrom(4096)
        labels = []
        offset = 12
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode())
            offset += 1 + length
        question = query[12 : offset + 5]
        address = dns_records.get(".".join(labels))
        answer = b""
        if address and question.endswith(b"\0\1\0\1"):
            # An A record for the name in the question, valid for one second.
            answer = struct.pack(">HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(address)
        flags = 0x8180 if address else 0x8183  # NOERROR or NXDOMAIN
        server.sendto(query[:2] + struct.pack(">5H", flags, 1, bool(answer), 0, 0) + question + answer, client)


def main() -> None:
    threading.Thread(target=serve_dns, daemon=True).start()
    pods: dict[str, Pod] = {}
    while True:
        manifests = {pod["metadata"]["uid"]: pod for pod in get("pods")["items"] if "deletionTimestamp" not in pod["metadata"]}
        # Stop pods first, because a replacement uses the same volume.
        for uid in pods.keys() - manifests.keys():
            pods.pop(uid).stop()
        for uid in manifests.keys() - pods.keys():
            pods[uid] = Pod(manifests[uid])
        for pod in pods.values():
            pod.report()
        time.sleep(0.5)


main()
