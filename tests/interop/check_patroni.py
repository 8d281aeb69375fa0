"""Runs a PostgreSQL primary and replica under Patroni on d-engine, with access control, while a client inserts rows.

Killing the d-engine leader must not affect PostgreSQL. Killing the primary must promote the replica and lose no row.
"""

import base64
import json
import secrets
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import psycopg

from cluster import DATA, ETCD_PORTS, in_background, kill, native_headers, request, require, say, start, start_cluster, until, without_leader

PASSWORD = secrets.token_hex(16)
POSTGRESQL = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))


class Member(NamedTuple):
    name: str
    port: int
    rest_port: int
    # Whether it runs a version of Patroni that requests the member list before it logs in.
    is_old: bool


FIRST, SECOND = Member("first", 5432, 8008, is_old=False), Member("second", 5433, 8009, is_old=True)


class Writer:
    """Inserts consecutive numbers on one connection, until an insert fails."""

    def __init__(self, member: Member) -> None:
        self.acknowledged = 0
        self.error: psycopg.Error | None = None
        self.thread = in_background(self.run, member)

    def run(self, member: Member) -> None:
        try:
            with connect(member) as connection:
                while True:
                    time.sleep(0.02)
                    connection.execute("INSERT INTO numbers VALUES (%s)", [self.acknowledged + 1])
                    self.acknowledged += 1
        except psycopg.Error as error:
            self.error = error

    def until_progress(self) -> None:
        goal = self.acknowledged + 10
        until("more rows are inserted", lambda: self.error or self.acknowledged >= goal)
        require(self.error is None, f"an insert failed: {self.error}")


def main() -> None:
    start_cluster()
    enable_access_control()
    start_patroni(FIRST)
    until_role(FIRST, "primary")
    start_patroni(SECOND)
    until_role(SECOND, "synchronous")
    for member in (FIRST, SECOND):
        state = status(member)
        say(f"Patroni {state['patroni']['version']} runs PostgreSQL {state['server_version'] // 10000} as {state['role']}")
    query(FIRST, "CREATE TABLE numbers (number int PRIMARY KEY)")
    writer = Writer(FIRST)

    for _ in range(3):
        without_leader(until_both_reach_the_store)
        writer.until_progress()
    require(status(FIRST)["timeline"] == 1 and status(SECOND)["role"] == "replica", "PostgreSQL failed over")
    say(f"no failover, and none of {writer.acknowledged} inserts failed")

    kill_with_postgresql(FIRST)
    writer.thread.join()
    say("killed the primary and its Patroni")
    until("the replica is promoted", lambda: not query(SECOND, "SELECT pg_is_in_recovery()"))
    kept = query(SECOND, f"SELECT count(*) FROM numbers WHERE number <= {writer.acknowledged}")
    require(kept == writer.acknowledged, f"the new primary has {kept} of {writer.acknowledged} acknowledged rows")
    say(f"the replica is promoted, and has all {kept} acknowledged rows")

    start_patroni(FIRST)
    query(SECOND, "INSERT INTO numbers VALUES (0)")
    until("the old primary is streaming", lambda: status(FIRST).get("replication_state") == "streaming")
    until("it has the newest row", lambda: query(FIRST, "SELECT count(*) FROM numbers WHERE number = 0"))
    say("the old primary has rejoined as a streaming replica")


def enable_access_control() -> None:
    first, end = (base64.b64encode(key).decode() for key in (b"/service/", b"/service0"))
    permission = {"permType": "READWRITE", "key": first, "range_end": end}
    calls: list[tuple[str, object]] = []
    for name in ("root", "patroni"):
        calls += [("role/add", {"name": name}), ("user/add", {"name": name, "password": PASSWORD})]
        calls += [("user/grant", {"user": name, "role": name})]
    for path, body in [*calls, ("role/grant", {"name": "patroni", "perm": permission}), ("enable", {})]:
        code, text = request(ETCD_PORTS[1], "POST", f"/v3/auth/{path}", body)
        require(code == 200, f"/v3/auth/{path}: {text!r}")
    code, _ = request(ETCD_PORTS[1], "POST", "/v3/cluster/member/list", {})
    require(code != 200, "the member list does not require a login")
    _, text = request(ETCD_PORTS[1], "POST", "/v3/auth/authenticate", {"name": "root", "password": PASSWORD})
    native_headers["Authorization"] = f"Bearer {json.loads(text)['token']}"


def start_patroni(member: Member) -> None:
    hosts = [f"127.0.0.1:{port}" for port in ETCD_PORTS.values()]
    address, rest_address = f"127.0.0.1:{member.port}", f"127.0.0.1:{member.rest_port}"
    config = {
        "scope": "shop",
        "name": member.name,
        "restapi": {"listen": rest_address, "connect_address": rest_address},
        "etcd3": {"hosts": hosts, "username": "patroni", "password": PASSWORD, "use_proxies": member.is_old},
        "bootstrap": {
            # 20 s is the shortest TTL that Patroni accepts.
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}},
            "initdb": ["data-checksums"],
        },
        "postgresql": {
            "listen": address,
            "connect_address": address,
            "bin_dir": str(POSTGRESQL),
            "data_dir": f"{DATA}/{member.name}",
            "pgpass": f"{DATA}/{member.name}.pgpass",
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "pg_hba": ["host all,replication all 127.0.0.1/32 trust"],
            "basebackup": {"checkpoint": "fast"},
            "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "sysv", "shared_buffers": "16MB"},
        },
        "watchdog": {"mode": "off"},
    }
    path = DATA / f"{member.name}.yml"
    path.write_text(json.dumps(config))
    packages = f"PYTHONPATH={sys.prefix}/old" if member.is_old else "PYTHONPATH="
    # PostgreSQL refuses to run as root.
    unprivileged = ["unshare", "--map-user=65534", "--map-group=65534"]
    start(member.name, [*unprivileged, "env", packages, sys.executable, "-m", "patroni", str(path)])


def kill_with_postgresql(member: Member) -> None:
    postmaster = psutil.Process(int((DATA / member.name / "postmaster.pid").read_text().split()[0]))
    kill(member.name)
    postmaster.suspend()
    for process in [*postmaster.children(), postmaster]:
        process.kill()


def until_both_reach_the_store() -> None:
    now = time.time()
    until("both members have reached the store", lambda: all(status(member)["dcs_last_seen"] > now for member in (FIRST, SECOND)))


def until_role(member: Member, role: str) -> None:
    until(f"the {member.name} member is {role}", lambda: request(member.rest_port, "GET", f"/{role}")[0] == 200)


def status(member: Member) -> Any:
    return json.loads(request(member.rest_port, "GET", "/patroni")[1])


def query(member: Member, statement: str) -> Any:
    """Returns the first value of the result, if there is one."""
    with connect(member) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall()[0][0] if cursor.description else None


def connect(member: Member) -> psycopg.Connection[Any]:
    return psycopg.connect(host="127.0.0.1", port=member.port, user="postgres", autocommit=True)


if __name__ == "__main__":
    main()
