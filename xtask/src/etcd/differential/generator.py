"""Seeded random requests over a few keys, leases and names, so that they often meet."""

import base64
import copy
import json
import random
from collections.abc import Callable, Iterator
from typing import Any

from servers import Json, Method

KV, LEASE, AUTH = "etcdserverpb.KV.", "etcdserverpb.Lease.", "etcdserverpb.Auth."
RANGE, PUT, TXN = Method(KV + "Range", "kv/range"), Method(KV + "Put", "kv/put"), Method(KV + "Txn", "kv/txn")
DELETE, COMPACT = Method(KV + "DeleteRange", "kv/deleterange"), Method(KV + "Compact", "kv/compaction")
GRANT, REVOKE = Method(LEASE + "LeaseGrant", "lease/grant"), Method(LEASE + "LeaseRevoke", "lease/revoke")
KEEP_ALIVE = Method(LEASE + "LeaseKeepAlive", "lease/keepalive")
TIME_TO_LIVE = Method(LEASE + "LeaseTimeToLive", "lease/timetolive")
LEASES = Method(LEASE + "LeaseLeases", "lease/leases")
HASH = Method("etcdserverpb.Maintenance.HashKV", "maintenance/hashkv")
USER_ADD, ROLE_ADD = Method(AUTH + "UserAdd", "auth/user/add"), Method(AUTH + "RoleAdd", "auth/role/add")
ASSIGN = Method(AUTH + "UserGrantRole", "auth/user/grant")
PERMIT = Method(AUTH + "RoleGrantPermission", "auth/role/grant")
ENABLE, LOG_IN = Method(AUTH + "AuthEnable", "auth/enable"), Method(AUTH + "Authenticate", "auth/authenticate")
LOCK, UNLOCK = Method("v3lockpb.Lock.Lock", "lock/lock"), Method("v3lockpb.Lock.Unlock", "lock/unlock")
CAMPAIGN, PROCLAIM, LEADER, RESIGN = (
    Method(f"v3electionpb.Election.{name}", f"election/{name.lower()}") for name in ("Campaign", "Proclaim", "Leader", "Resign")
)

KEYS = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"b", b"c", b"\xfb\xff"]
VALUES = [b"", b"1", b"2", b"10", b"\xff\xfe", b"v" * 100]
LEASE_IDS = [1, 7, 2**63 - 1, -1, -3, -(2**63)]
EXTREMES = [-1, 2**63 - 1, -(2**63)]

Request = tuple[Method, Json]


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.pick = self.random.choice
        # The store's current revision, which the caller keeps up to date.
        self.revision = 1

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, probability: float, **fields: Any) -> Json:
        return {name: value for name, value in fields.items() if self.chance(probability)}

    def request(self) -> Request:
        if self.chance(0.2):
            return self.pick([self.lease_request, self.lease_request, self.auth_request])()
        if self.chance(0.04):
            return self.pick([COMPACT, HASH]), {"revision": self.some_revision()}
        return self.kv_request()

    def kv_request(self) -> Request:
        choices: list[tuple[Method, Callable[[], Json]]] = [(RANGE, self.range), (PUT, self.put), (TXN, self.txn)]
        method, make = self.pick(choices * 4 + [(DELETE, self.delete)])
        return method, make()

    def key(self) -> str:
        return "" if self.chance(0.01) else encoded(self.pick(KEYS))

    def span(self, probability: float = 0.5) -> Json:
        return {"key": self.key(), **self.some(probability, range_end=encoded(self.pick([*KEYS, b"\0", b"a0", b"z"])))}

    def some_revision(self) -> str:
        near = self.revision + self.random.randint(-12, 1)
        return str(self.pick([0, 1, 2, *EXTREMES]) if self.chance(0.15) else near)

    def lease(self) -> str:
        return str(self.pick([0, *LEASE_IDS]))

    def enum(self, *names: str) -> str | int:
        return 9 if self.chance(0.01) else self.pick(names)

    def range(self, revision_probability: float = 0.3) -> Json:
        bounds = [f"{bound}_{field}_revision" for bound in ("min", "max") for field in ("mod", "create")]
        return {
            **self.span(0.8),
            **self.some(revision_probability, revision=self.some_revision()),
            **self.some(0.3, limit=str(self.pick([1, 2, 3, 2**32, 2**32 + 1, *EXTREMES]))),
            **self.some(0.4, sort_order=self.enum("NONE", "ASCEND", "DESCEND")),
            **self.some(0.4, sort_target=self.enum("KEY", "VERSION", "CREATE", "MOD", "VALUE")),
            **self.some(0.15, keys_only=True, count_only=True, serializable=True),
            **self.some(0.08, **{bound: self.some_revision() for bound in bounds}),
        }

    def put(self) -> Json:
        return {
            "key": self.key(),
            **self.some(0.8, value=encoded(self.pick(VALUES))),
            **self.some(0.25, lease=self.lease(), prev_kv=True),
            **self.some(0.06, ignore_value=True, ignore_lease=True),
        }

    def delete(self) -> Json:
        return {**self.span(0.3), **self.some(0.5, prev_kv=True)}

    def compare(self) -> Json:
        constants: dict[str, Json] = {
            "VERSION": {"version": str(self.pick([0, 1, 2, 3, *EXTREMES]))},
            "CREATE": {"create_revision": self.some_revision()},
            "MOD": {"mod_revision": self.some_revision()},
            "VALUE": {"value": encoded(self.pick(VALUES))},
            "LEASE": {"lease": self.lease()},
        }
        target = self.pick(list(constants))
        constant = self.pick([{}, *constants.values()]) if self.chance(0.1) else constants[target]
        result = self.enum("EQUAL", "NOT_EQUAL", "LESS", "GREATER")
        return {**self.span(0.3), "target": target, "result": result, **constant}

    def txn(self, depth: int = 0) -> Json:
        def operation() -> Json:
            if self.chance(0.01):
                return {}
            if depth < 2 and self.chance(0.15):
                return {"request_txn": self.txn(depth + 1)}
            choices = [{"request_range": self.range(0.08)}, {"request_put": self.put()}]
            return self.pick(choices * 2 + [{"request_delete_range": self.delete()}])

        def several(make: Callable[[], Json], counts: list[int]) -> list[Json]:
            return [make() for _ in range(self.pick(counts))]

        if self.chance(0.01):
            return {"success": several(lambda: {"request_range": {"key": "YQ=="}}, [127, 128, 129])}
        branches = {branch: several(operation, [0, 1, 1, 2, 3]) for branch in ("success", "failure")}
        return {"compare": several(self.compare, [0, 1, 1, 1, 2]), **branches}

    def lease_request(self) -> Request:
        # No lease may expire during the test.
        ttl = self.pick([3_600, 3_600, 86_400, 9_000_000_001])
        grant: Request = GRANT, {"ID": str(self.pick(LEASE_IDS)), "TTL": str(ttl)}
        others: list[Request] = [(method, {"ID": self.lease()}) for method in (REVOKE, KEEP_ALIVE)]
        others += [(TIME_TO_LIVE, {"ID": self.lease(), **self.some(0.7, keys=True)}), (LEASES, {})]
        return self.pick([grant] * 3 + others)

    def auth_request(self) -> Request:
        user, role = (self.pick(["", *[f"{kind}1", f"{kind}2"] * 8]) for kind in ("user", "role"))
        requests: list[Request] = [
            (USER_ADD, {"name": user, "options": {"no_password": True}}),
            (ROLE_ADD, {"name": role}),
            (ASSIGN, {"user": user, "role": role}),
            (PERMIT, {"name": role, **self.some(0.95, perm=self.permission())}),
            (Method(AUTH + "UserGet", "auth/user/get"), {"name": user}),
            (Method(AUTH + "RoleGet", "auth/role/get"), {"role": role}),
        ]
        rare: list[Request] = [
            (Method(AUTH + "UserList", "auth/user/list"), {}),
            (Method(AUTH + "RoleList", "auth/role/list"), {}),
            (Method(AUTH + "UserDelete", "auth/user/delete"), {"name": user}),
            (Method(AUTH + "RoleDelete", "auth/role/delete"), {"role": role}),
            (Method(AUTH + "UserRevokeRole", "auth/user/revoke"), {"name": user, "role": role}),
            (Method(AUTH + "RoleRevokePermission", "auth/role/revoke"), {"role": role, **self.span()}),
            (ENABLE, {}),
        ]
        return self.pick(requests * 3 + rare)

    def permission(self) -> Json:
        return {"permType": self.pick(["READ", "WRITE", "READWRITE"]), **self.span(0.7)}

    def watch(self) -> Json:
        return {
            **self.span(0.8),
            **self.some(0.6, start_revision=self.some_revision(), prev_kv=True),
            **self.some(0.2, watch_id="5", filters=self.pick([["NOPUT"], ["NODELETE"], ["NOPUT", "NODELETE"], [9]])),
        }

    def damaged_protobuf(self, body: bytes) -> bytes:
        """Truncates the message, changes one bit, or appends an unknown field or garbage."""
        at = self.random.randrange(len(body) + 1)
        flipped = bytes(byte ^ 1 << self.random.randrange(8) for byte in body[at : at + 1])
        return self.pick([body[:at], body[:at] + flipped + body[at + 1 :], body + b"\xf8\x07\x01", body + b"\xff"])

    def unusual_json(self, request: Json) -> bytes:
        """Writes the request as another encoder or a careless person would. The result may be valid."""
        request = copy.deepcopy(request)
        places = list(fields_of(request))
        if not places or self.chance(0.1):
            text = json.dumps(request)
            return self.pick(["", "[]", "null", text[:-1], text + "\r\n", text + text, text + "}", text.replace('"', "'")]).encode()
        message, name = self.pick(places)
        value = message.pop(name)
        first, *others = name.split("_")
        changes: list[Json] = [{first + "".join(map(str.title, others)): value}, {name: value, "unknown": [1]}]
        changes += [{name: self.pick([None, True, 1.5, "?", [[]], {"a": 1}])}]
        if isinstance(value, str) and value.lstrip("-").isdigit():
            changes += [{name: int(value)}, {name: "9" * 20}, {name: ""}]
        elif name in ("key", "range_end", "value"):
            # Debian's etcd skips line breaks only if the length remains a multiple of four.
            changes += [{name: value[:2] + "\r\n" + value[2:] + "\r\n"}, {name: value + " "}]
        elif isinstance(value, str):
            changes += [{name: value.lower()}, {name: 1}, {name: "1"}, {name: ""}]
        message.update(self.pick(changes))
        return json.dumps(request).encode()


def fields_of(value: Any) -> Iterator[tuple[Json, str]]:
    """Yields every field at any depth, as its message and name."""
    if isinstance(value, dict):
        for name in value:
            yield value, name
            yield from fields_of(value[name])
    elif isinstance(value, list):
        for item in value:
            yield from fields_of(item)
