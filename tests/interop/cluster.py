"""A three-node d-engine cluster with the etcd API, and the other processes of a check.

A check takes two arguments: the d-engine binary and a directory for logs. It runs in the namespaces that `cargo xtask` creates, so
fixed ports cannot collide, and no process outlives it.
"""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn, TypeVar

T = TypeVar("T")

if os.getppid() != 1:
    sys.exit("this check needs its own namespaces; run cargo xtask kubernetes or cargo xtask patroni")

BINARY = sys.argv[1]
LOGS = Path(sys.argv[2])
DATA = LOGS / "data"
NATIVE_PORTS = {1: 9081, 2: 9082, 3: 9083}
ETCD_PORTS = {1: 2379, 2: 2380, 3: 2381}
PEERS = ",".join(f"{peer}=127.0.0.1:{port}" for peer, port in NATIVE_PORTS.items())
HANG_GUARD_SECONDS = 180
# What a request to a server that is down or starting can raise.
UNREACHABLE = (OSError, http.client.HTTPException)

# The processes that must not exit, by name.
running: dict[str, subprocess.Popen[bytes]] = {}
# The headers of requests to the native ports, which require a token once access control is enabled.
native_headers: dict[str, str] = {}
started = time.monotonic()


def start_cluster() -> None:
    for node in NATIVE_PORTS:
        start_node(node)
    until("every node is healthy", all_are_healthy)


def start_node(node: int) -> None:
    start(
        f"node{node}",
        [BINARY, "serve", f"--id={node}", f"--data={DATA}/node{node}", f"--peers={PEERS}"]
        + [f"--listen=127.0.0.1:{NATIVE_PORTS[node]}", f"--etcd-listen=127.0.0.1:{ETCD_PORTS[node]}"],
    )


def all_are_healthy() -> bool:
    return all(request(port, "GET", "/health")[0] == 200 for port in ETCD_PORTS.values())


def without_leader(work: Callable[[], None]) -> None:
    """Kills the leader with SIGKILL, does the work on the two other nodes, and then restarts the killed node."""
    leaders = lambda: [node for node, port in NATIVE_PORTS.items() if request(port, "GET", "/leader")[0] == 200]
    node = until("the cluster has a leader", leaders)[0]
    kill(f"node{node}")
    say(f"killed the leader, node {node}")
    work()
    start_node(node)
    until("every node is healthy", all_are_healthy)


def save_archive() -> Path:
    archive = DATA / "archive"
    command = [BINARY, "snapshot", "save", str(archive), f"--endpoints=127.0.0.1:{NATIVE_PORTS[1]}"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return archive


def restore_cluster(archive: Path) -> None:
    """Destroys every node, and starts a cluster from the archive at the same addresses."""
    for node in NATIVE_PORTS:
        kill(f"node{node}")
    for node in NATIVE_PORTS:
        shutil.rmtree(DATA / f"node{node}")
        command = [BINARY, "snapshot", "restore", str(archive), f"--node-id={node}", f"--members={PEERS}", f"--dir={DATA}/node{node}"]
        restored = subprocess.run(command, capture_output=True, text=True)
        require(restored.returncode == 0, f"restoring node {node}: {restored.stderr}")
    start_cluster()


def start(name: str, command: list[str]) -> None:
    with open(LOGS / f"{name}.log", "ab") as log:
        running[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def kill(name: str) -> None:
    process = running.pop(name)
    process.send_signal(signal.SIGKILL)
    process.wait()


def request(port: int, method: str, path: str, body: object = None) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        headers = native_headers if port in NATIVE_PORTS.values() else {}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def until(what: str, condition: Callable[[], T | None]) -> T:
    """Polls until the condition returns a true value. Fails if a process exits meanwhile."""
    deadline = time.monotonic() + HANG_GUARD_SECONDS
    while time.monotonic() < deadline:
        for name, process in running.items():
            require(process.poll() is None, f"{name} exited with code {process.returncode}")
        try:
            if result := condition():
                return result
        except UNREACHABLE:
            pass
        time.sleep(0.2)
    fail(f"waited {HANG_GUARD_SECONDS} s until {what}")


def in_background(work: Callable[..., None], *arguments: Any) -> threading.Thread:
    """Runs the work on a thread. An exception fails the check."""

    def run() -> None:
        try:
            work(*arguments)
        except Exception:
            fail(traceback.format_exc())

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def require(condition: object, otherwise: str) -> None:
    if not condition:
        fail(otherwise)


def fail(why: str) -> NoReturn:
    say(f"FAILED: {why}")
    os._exit(1)


def say(text: str) -> None:
    print(f"{time.monotonic() - started:5.1f} s  {text}", flush=True)
