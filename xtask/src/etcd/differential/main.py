"""Sends the same seeded random requests to etcd and d-engine, and fails if their responses differ."""

import argparse
import json
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import generator as g
from differences import avoided, comparable, stricter, tolerated, without_ignored
from servers import Json, Method, Server, Watch

EVERYTHING = {"key": "AA==", "range_end": "AA=="}


class Difference(Exception):
    def __init__(self, request: str, etcds: object, ours: object) -> None:
        super().__init__(f"{request}\n  etcd:     {json.dumps(etcds)}\n  d-engine: {json.dumps(ours)}")


class Run:
    """The requests of one seed."""

    def __init__(self, seed: int, etcd: Server, ours: Server, counts: Counter[str]) -> None:
        self.generator, self.etcd, self.ours, self.counts = g.Generator(seed), etcd, ours, counts
        self.compactions = [0]
        self.watches: list[tuple[Json, Watch, Watch]] = []

    def run(self, requests: int) -> None:
        for number in range(requests):
            if self.generator.chance(0.02):
                self.watch(self.generator.watch())
            elif self.generator.chance(0.01):
                self.coordinate(g.encoded(b"name%d" % number))
            else:
                self.send(*self.generator.request(), may_damage=True)
        self.compare_watches()
        self.send(g.RANGE, EVERYTHING)
        self.log_in_with_few_permissions()
        for _ in range(requests // 5):
            self.send(*self.generator.kv_request())

    def send(self, method: Method, request: Json, may_damage: bool = False) -> Json:
        if method == g.COMPACT:
            # Otherwise the result of a watch would depend on how far it has come.
            self.compare_watches()
        is_damaged = may_damage and method in (g.RANGE, g.PUT, g.DELETE, g.TXN) and self.generator.chance(0.25)
        is_json = self.generator.chance(0.5)
        if is_json:
            body = self.generator.unusual_json(request) if is_damaged else json.dumps(request).encode()
        else:
            body = self.generator.damaged_protobuf(method.encode(request)) if is_damaged else method.encode(request)
        call, request = Server.post if is_json else Server.grpc, method.read_request(body, is_json)
        if name := avoided(method, request, self.compactions[1:], is_logged_in=bool(self.ours.token)):
            self.counts[f"deliberate differences: {name}"] += 1
            return {}
        ours = call(self.ours, method, body)
        if name := stricter(method, request, body, ours, range(self.compactions[-1], self.generator.revision + 1)):
            self.counts[f"deliberate differences: {name}"] += 1
            return {}
        etcds = call(self.etcd, method, body)
        if comparable(method, etcds) == comparable(method, ours):
            self.counts["equal errors" if "code" in etcds else "equal responses"] += 1
        elif name := tolerated(method, etcds, ours):
            self.counts[f"deliberate differences: {name}"] += 1
        else:
            raise Difference(f"{method.name} {body!r}", comparable(method, etcds), comparable(method, ours))
        self.generator.revision = max(self.generator.revision, int(etcds.get("header", {}).get("revision", 0)))
        if method == g.COMPACT and "code" not in etcds:
            self.compactions.append(int(request["revision"]))
        return etcds

    def watch(self, request: Json) -> None:
        self.watches.append((request, Watch(self.etcd, request), Watch(self.ours, request)))

    def compare_watches(self) -> None:
        revision = self.generator.revision
        for request, *pair in self.watches:
            # A watch that starts in the future reports no progress.
            if int(request.get("start_revision", 0)) <= revision:
                for watch in pair:
                    watch.catch_up(revision)
            etcds, ours = (without_ignored(watch.seen) for watch in pair)
            if etcds != ours:
                raise Difference(f"the watch {request}", etcds, ours)
            self.counts["equal watch events"] += len(etcds)
            for watch in pair:
                watch.close()
        self.watches.clear()

    def coordinate(self, name: str) -> None:
        """Uses a new lock or election, so that no request waits."""
        claim = {"name": name, "lease": str(self.generator.pick(g.LEASE_IDS))}
        if self.generator.chance(0.5):
            self.send(g.UNLOCK, {"key": self.send(g.LOCK, claim).get("key", name)})
            return
        leader = self.send(g.CAMPAIGN, {**claim, "value": "MQ=="}).get("leader")
        proofs = [{"leader": leader}, {"leader": {**leader, "rev": "1"}}, {}] if leader else [{}]
        self.send(g.PROCLAIM, {**self.generator.pick(proofs), "value": "Mg=="})
        self.send(g.LEADER, {"name": name})
        for proof in reversed(proofs):
            self.send(g.RESIGN, proof)

    def log_in_with_few_permissions(self) -> None:
        login = {"name": "app", "password": "secret"}
        for user in ({"name": "root", "password": "other"}, login):
            self.send(g.USER_ADD, user)
            self.send(g.ROLE_ADD, {"name": user["name"]})
            self.send(g.ASSIGN, {"user": user["name"], "role": user["name"]})
        for _ in range(5):
            self.send(g.PERMIT, {"name": "app", "perm": self.generator.permission()})
        self.send(g.ENABLE, {})
        self.send(g.RANGE, EVERYTHING)
        for server in (self.etcd, self.ours):
            server.token = server.grpc(g.LOG_IN, g.LOG_IN.encode(login))["token"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("etcd")
    parser.add_argument("d_engine")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--seeds", type=int, required=True)
    parser.add_argument("--requests", type=int, default=1_000)
    options = parser.parse_args()
    counts: Counter[str] = Counter()
    for seed in range(options.seed, options.seed + options.seeds):
        with tempfile.TemporaryDirectory() as directory, ExitStack() as running:
            servers = []
            for name, program in (("etcd", options.etcd), ("d-engine", options.d_engine)):
                servers.append(Server(name, program, Path(directory)))
                running.callback(servers[-1].stop)
                # Before the next server looks for free ports.
                servers[-1].wait_until_healthy()
            print(f"seed {seed}", flush=True)
            try:
                Run(seed, servers[0], servers[1], counts).run(options.requests)
            except Difference as difference:
                print(f"FAILED {difference}\nTo repeat it: cargo xtask etcd-differential --seed {seed} --seeds 1")
                counts["failed seeds"] += 1
    for name, count in sorted(counts.items()):
        print(f"{count:7} {name}")
    return 1 if counts["failed seeds"] else 0


if __name__ == "__main__":
    sys.exit(main())
