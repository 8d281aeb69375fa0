"""Runs two Kubernetes API servers and a controller manager on d-engine, and kills the d-engine leader three times.

One API server has its watch cache enabled. The other passes every list and watch to d-engine. Config maps are written, listed and
watched through both, and the three views must agree. Finally, d-engine is restored from an archive while the API servers run.
"""

import itertools
import json
import random
import secrets
import ssl
import subprocess
import threading
import time
from collections import Counter
from dataclasses import dataclass, field, replace
from http.client import HTTPResponse, HTTPSConnection
from typing import Any, NamedTuple

from cluster import BINARY, DATA, ETCD_PORTS, UNREACHABLE, fail, in_background, require, say, start
from cluster import restore_cluster, save_archive, start_cluster, until, without_leader

CACHED, UNCACHED = 6443, 6444
SERVERS = {CACHED: "with the watch cache", UNCACHED: "without the watch cache"}
TLS = DATA / "tls"
TOKEN = secrets.token_hex(16)

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
WRITERS, NAMES_PER_WRITER, PAGE_LENGTH = 4, 100, 50
PODS = "/api/v1/namespaces/shop/pods"
DEPLOYMENTS = "/apis/apps/v1/namespaces/shop/deployments"
WIDGETS = "/apis/example.com/v1/namespaces/shop/widgets"

Json = dict[str, Any]


class Record(NamedTuple):
    """One version of a config map. No two writes have the same value."""

    revision: int
    name: str
    value: str


class Listing(NamedTuple):
    revision: int
    records: list[Record]


@dataclass
class Watch:
    """A list and the events that follow it. As in an informer, a new one begins when the server reports that the revision is gone."""

    start: Listing
    events: list[tuple[str, Record]] = field(default_factory=list)

    def revision(self) -> int:
        return self.events[-1][1].revision if self.events else self.start.revision


acknowledged: list[Record] = []
listings: dict[int, list[Listing]] = {port: [] for port in SERVERS}
watches: dict[int, list[Watch]] = {port: [] for port in SERVERS}
stop = threading.Event()
# Idle connections, by thread and port.
connections: dict[tuple[int, int], HTTPSConnection] = {}


def main() -> None:
    start_cluster()
    start_control_plane()
    create_application()
    for port in SERVERS:
        in_background(keep_watching, port)
    until("both watches have begun", lambda: all(watches.values()))
    clients = [in_background(keep_writing, writer) for writer in range(WRITERS)]
    clients += [in_background(keep_listing, port) for port in SERVERS]
    until_progress(writes=WRITERS * NAMES_PER_WRITER)
    for replicas in (5, 1, 4):
        without_leader(lambda: scale(replicas))
        until_progress(writes=100)
    past = f"{CONFIG_MAPS}?limit=1&resourceVersionMatch=Exact&resourceVersion={acknowledged[0].revision}"
    until("the store is compacted", lambda: call(UNCACHED, "GET", past)[0] == 410)
    stop.set()
    for client in clients:
        client.join()
    delete_application()
    check_config_maps()
    check_restore()


def start_control_plane() -> None:
    subprocess.run([BINARY, "certs", "dev", TLS, "localhost"], check=True, stdout=subprocess.DEVNULL)
    (DATA / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
    flags = [
        "--etcd-servers=" + ",".join(f"http://127.0.0.1:{port}" for port in ETCD_PORTS.values()),
        "--etcd-compaction-interval=5s",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--service-cluster-ip-range=10.0.0.0/24",
        f"--tls-cert-file={TLS}/localhost.pem",
        f"--tls-private-key-file={TLS}/localhost.key",
        f"--token-auth-file={DATA}/tokens.csv",
        "--service-account-issuer=https://localhost",
        f"--service-account-key-file={TLS}/client.pem",
        f"--service-account-signing-key-file={TLS}/client.key",
    ]
    for port in SERVERS:
        start(f"apiserver{port}", ["kube-apiserver", *flags, f"--secure-port={port}", f"--watch-cache={port == CACHED}"])
        # One at a time: each server has a deadline for creating the default objects.
        until("the API server is ready", lambda: call(port, "GET", "/readyz")[0] == 200)
    server = {"server": f"https://127.0.0.1:{CACHED}", "certificate-authority": f"{TLS}/nodes-ca.pem"}
    config = {
        "clusters": [{"name": "local", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": TOKEN}}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
        "current-context": "local",
    }
    (DATA / "kubeconfig").write_text(json.dumps(config))
    flags = [f"--kubeconfig={DATA}/kubeconfig", "--secure-port=0", "--leader-elect=false"]
    start("controllers", ["kube-controller-manager", *flags, "--controllers=deployment,replicaset,namespace,serviceaccount"])
    say(f"two API servers of Kubernetes {call(CACHED, 'GET', '/version')[1]['gitVersion']} are ready")


def create_application() -> None:
    create("/api/v1/namespaces", {"metadata": {"name": "shop"}})
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": "widgets", "kind": "Widget"}
    definition = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": "widgets.example.com"}, "spec": definition})
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}
    create(DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": {"replicas": 3, "selector": {"matchLabels": labels}, "template": template}})
    until("the deployment has 3 pods", lambda: count(PODS) == 3)
    until("the custom resource is served", lambda: count(WIDGETS) == 0)
    create(WIDGETS, {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"}})
    require(count(WIDGETS) == 1, "the custom resource is not listed")
    say("created a namespace, a deployment with 3 pods and a custom resource")


def scale(replicas: int) -> None:
    patch = {"spec": {"replicas": replicas}}
    until("the deployment is changed", lambda: call(CACHED, "PATCH", f"{DEPLOYMENTS}/web", patch)[0] == 200)
    until(f"the deployment has {replicas} pods", lambda: count(PODS) == replicas)
    say(f"scaled the deployment to {replicas}")
    until_progress(writes=100)


def delete_application() -> None:
    status, body = call(CACHED, "DELETE", "/api/v1/namespaces/shop")
    require(status == 200, f"deleting the namespace: {body}")
    until("the namespace is gone", lambda: call(UNCACHED, "GET", "/api/v1/namespaces/shop")[0] == 404)
    left = [path for path in (PODS, DEPLOYMENTS, WIDGETS) if count(path) != 0]
    require(not left, f"objects outlived their namespace: {left}")
    say("deleted the namespace and its objects")


def until_progress(writes: int) -> None:
    """Waits for this many acknowledged writes, and then for a list and an event from each server that include them."""
    goal = len(acknowledged) + writes
    until(f"{writes} more writes are acknowledged", lambda: len(acknowledged) >= goal)
    revision = acknowledged[-1].revision
    until("the lists have caught up", lambda: all(seen and seen[-1].revision >= revision for seen in listings.values()))
    until("the watches have caught up", lambda: all(seen[-1].revision() >= revision for seen in watches.values()))


def keep_writing(writer: int) -> None:
    names = [f"map-{writer}-{number}" for number in range(NAMES_PER_WRITER)]
    for number, name in enumerate(itertools.cycle(names)):
        if stop.wait(0.02):
            return
        port = random.choice(list(SERVERS))
        if random.random() < 0.1:
            call(port, "DELETE", f"{CONFIG_MAPS}/{name}")
            continue
        config_map = {"metadata": {"name": name}, "data": {"value": f"{writer}-{number}"}}
        status, body = call(port, "PUT", f"{CONFIG_MAPS}/{name}", config_map)
        if status == 404:
            status, body = call(port, "POST", CONFIG_MAPS, config_map)
        # After any other status, the write may or may not have taken effect.
        if status in (200, 201):
            acknowledged.append(record_of(body))


def keep_listing(port: int) -> None:
    while not stop.wait(0.3):
        if listing := list_config_maps(port):
            listings[port].append(listing)


def list_config_maps(port: int) -> Listing | None:
    records: list[Record] = []
    token = ""
    while True:
        status, page = call(port, "GET", f"{CONFIG_MAPS}?limit={PAGE_LENGTH}&continue={token}")
        if status != 200:
            return None
        records += map(record_of, page["items"])
        if not (token := page["metadata"].get("continue")):
            return Listing(int(page["metadata"]["resourceVersion"]), records)


def keep_watching(port: int) -> None:
    while True:
        if listing := list_config_maps(port):
            watch = Watch(listing)
            watches[port].append(watch)
            while follow(port, watch):
                time.sleep(0.1)
        time.sleep(0.1)


def follow(port: int, watch: Watch) -> bool:
    """Records events until the server ends the stream. Returns whether the watch can resume."""
    try:
        response = send(connect(port), "GET", f"{CONFIG_MAPS}?watch=true&resourceVersion={watch.revision()}")
        if response.status != 200:
            return response.status != 410
        for event in map(json.loads, response):
            if event["type"] == "ERROR":
                return bool(event["object"]["code"] != 410)
            watch.events.append((event["type"], record_of(event["object"])))
    except UNREACHABLE:
        pass
    return True


def check_config_maps() -> None:
    last = record_of(create(CONFIG_MAPS, {"metadata": {"name": "last"}, "data": {"value": "last"}}))
    until("the watches have caught up", lambda: all(seen[-1].revision() >= last.revision for seen in watches.values()))
    lists = [listing for seen in listings.values() for listing in seen]
    for port, server in SERVERS.items():
        checked: Counter[str] = Counter()
        for watch in watches[port]:
            if problem := contradiction(watch, lists, checked):
                fail(f"the watch {server}: {problem}")
        say(
            f"the watch {server} agrees with {checked['writes']} of {len(acknowledged)} writes and {checked['lists']} of "
            f"{len(lists)} lists; it had to list again {len(watches[port]) - 1} times"
        )
        require(2 * checked["writes"] > len(acknowledged) and 2 * checked["lists"] > len(lists), "the watch missed most of the run")
    # The check must notice a lost event.
    watch = max(watches[UNCACHED], key=lambda watch: len(watch.events))
    lost = next(event for event in watch.events if event[0] != "DELETED" and event[1] in acknowledged)
    damaged = replace(watch, events=[event for event in watch.events if event != lost])
    require(contradiction(damaged, lists, Counter()), "the check did not notice a lost event")


def check_restore() -> None:
    """Lists, cached reads and informers must all return to the archive's objects, and then follow new changes, twice."""
    expected = until("the config maps are listed", lambda: list_config_maps(UNCACHED)).records
    archive = save_archive()
    for turn in (1, 2):
        gone, changed = expected[:2]
        require(call(UNCACHED, "DELETE", f"{CONFIG_MAPS}/{gone.name}")[0] == 200, f"deleting {gone.name}")
        require(call(UNCACHED, "PATCH", f"{CONFIG_MAPS}/{changed.name}", {"data": {"value": "lost"}})[0] == 200, f"changing {changed.name}")
        lost = record_of(create(CONFIG_MAPS, {"metadata": {"name": "lost"}, "data": {"value": "lost"}}))
        until("the watches have caught up", lambda: all(seen[-1].revision() >= lost.revision for seen in watches.values()))
        restore_cluster(archive)
        until_all_show(expected)
        new = record_of(create(CONFIG_MAPS, {"metadata": {"name": "new"}, "data": {"value": "new"}}))
        require(new.revision > lost.revision, f"resource version {new.revision} follows {lost.revision}")
        until_all_show([*expected, new])
        say(f"after restore {turn}, lists, caches and watches show the {len(expected)} config maps of the archive, and a new one")


def sorted_list(port: int, query: str) -> list[Record]:
    return sorted(map(record_of, call(port, "GET", CONFIG_MAPS + query)[1].get("items", [])))


def until_all_show(expected: list[Record]) -> None:
    for port, server in SERVERS.items():
        for query in ("", "?resourceVersion=0"):
            until(f"the list{query} {server} is right", lambda: sorted_list(port, query) == sorted(expected))
        until(f"the watch {server} is right", lambda: state_of(watches[port][-1]) == sorted(expected))


def state_of(watch: Watch) -> list[Record]:
    state = {record.name: record for record in watch.start.records}
    for kind, record in list(watch.events):
        if kind == "DELETED":
            state.pop(record.name, None)
        else:
            state[record.name] = record
    return sorted(state.values())


def contradiction(watch: Watch, lists: list[Listing], checked: Counter[str]) -> str | None:
    """Compares a watch with the writes and the lists in its range of revisions, and counts them."""
    revisions = [watch.start.revision] + [record.revision for _, record in watch.events]
    for earlier, later in itertools.pairwise(revisions):
        if later <= earlier:
            return f"revision {later} follows {earlier}"
    written = [record for kind, record in watch.events if kind != "DELETED"]
    values = Counter(record.value for record in written)
    for write in acknowledged:
        if revisions[0] < write.revision <= revisions[-1]:
            if values[write.value] != 1 or write not in written:
                return f"{write} does not have exactly one event"
            checked["writes"] += 1
    state = {record.name: record for record in watch.start.records}
    events = watch.events[::-1]
    for listing in sorted(lists):
        if revisions[0] <= listing.revision <= revisions[-1]:
            while events and events[-1][1].revision <= listing.revision:
                kind, record = events.pop()
                if (state.pop(record.name, None) is None) != (kind == "ADDED"):
                    return f"{kind} {record} contradicts the previous event"
                if kind != "DELETED":
                    state[record.name] = record
            if sorted(listing.records) != sorted(state.values()):
                return f"the list at revision {listing.revision} differs in {set(listing.records) ^ set(state.values())}"
            checked["lists"] += 1
    return None


def record_of(config_map: Json) -> Record:
    metadata = config_map["metadata"]
    return Record(int(metadata["resourceVersion"]), metadata["name"], config_map["data"]["value"])


def create(path: str, body: Json) -> Json:
    status, created = call(UNCACHED, "POST", path, body)
    require(status == 201, f"POST {path}: {created}")
    return created


def count(path: str) -> int | None:
    status, body = call(UNCACHED, "GET", path)
    return len(body["items"]) if status == 200 else None


def call(port: int, method: str, path: str, body: Json | None = None) -> tuple[int, Json]:
    """Returns the status and the body of the response. The status is 0 if there was no response."""
    key = (threading.get_ident(), port)
    connection = connections.pop(key, None) or connect(port)
    try:
        response = send(connection, method, path, body)
        text = response.read()
    except UNREACHABLE as error:
        return 0, {"message": str(error)}
    connections[key] = connection
    return response.status, json.loads(text) if text.startswith(b"{") else {"message": text}


def connect(port: int) -> HTTPSConnection:
    return HTTPSConnection("127.0.0.1", port, timeout=90, context=ssl.create_default_context(cafile=TLS / "nodes-ca.pem"))


def send(connection: HTTPSConnection, method: str, path: str, body: Json | None = None) -> HTTPResponse:
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type}
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    return connection.getresponse()


if __name__ == "__main__":
    main()
