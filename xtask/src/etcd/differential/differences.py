"""What is not compared: values that differ between any two clusters, and the deliberate differences.

Each deliberate difference has the name of its row under "Differences from etcd" in docs/etcd.md.
"""

import base64
import json
import re
from collections.abc import Iterator
from typing import Any

import generator as g
from generator import fields_of
from servers import Json, Method

UNKNOWN_ENUM_NAME = re.compile(rb'"(sort_order|sort_target|result|target)": "(?![A-Z_]+")')
# These differ between any two clusters, except `hash_revision`, which etcd 3.5 lacks.
IGNORED = {"cluster_id", "member_id", "raft_term", "hash", "token", "hash_revision"}
# The errors of etcd and of d-engine for a request that deserves both.
TWO_FAULTS = [
    ("etcdserver: requested lease not found", "etcdserver: key not found"),
    ("etcdserver: duplicate key given in txn request", "etcdserver: permission denied"),
]


def comparable(method: Method, response: Json) -> Json:
    response = without_ignored(response)
    # Debian builds etcd with a newer gateway, which does not repeat the message as `error`.
    if "message" in response and response.get("error") == response["message"]:
        del response["error"]
    # Each server words the errors of its parsers.
    if response.get("code") in (3, 13) and not response["message"].startswith("etcdserver:"):
        response = {name: value for name, value in response.items() if name in ("status", "code")}
    # etcd lists these in no fixed order.
    response.get("leases", []).sort(key=str)
    response.get("perm", []).sort(key=lambda permission: sorted(permission.items()))
    if method == g.TIME_TO_LIVE and "grantedTTL" in response:
        response["keys"] = sorted(response.get("keys", []))
        response["TTL"] = 0 < int(response["TTL"]) <= int(response["grantedTTL"])
    return response


def without_ignored(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_ignored(item) for name, item in value.items() if name not in IGNORED}
    return [without_ignored(item) for item in value] if isinstance(value, list) else value


def avoided(method: Method, request: Json, compactions: list[int], is_logged_in: bool) -> str | None:
    """Names the difference if neither server must receive the request."""
    if method == g.COMPACT and int(request.get("revision", 0)) in (0, 1):
        return "Revisions"
    if method == g.HASH and int(request.get("revision", 0)) in compactions:
        return "Hashes"
    if method == g.PERMIT and "range_end" in request.get("perm", {}) and "key" not in request["perm"]:
        return "Permissions"
    for fields, name in fields_of(request):
        if name == "sort_target" and "sort_order" not in fields and int(fields.get("limit", 0)) > 0:
            return "Ranges"
        if name == "revision" and method == g.TXN and int(fields[name]) < 0:
            return "Ranges"
        if name == "range_end" and is_logged_in and b"\0" != decoded(fields, name) <= decoded(fields, "key"):
            return "Ranges"
    return None


def decoded(fields: Json, name: str) -> bytes:
    return base64.b64decode(fields.get(name, ""))


def has_trailing_text(body: bytes) -> bool:
    try:
        json.loads(body)
    except ValueError as error:
        return str(error).startswith("Extra data")
    return False


def stricter(method: Method, request: Json, body: bytes, ours: Json, readable: range) -> str | None:
    """Names the difference if d-engine rightly rejected a request that etcd might apply, and so must not receive."""
    message = ours.get("message", "")
    # The canonical form has a number only for an unknown enum value.
    has_unknown_number = any(type(fields[name]) is int for fields, name in fields_of(request))
    if has_unknown_number and ("invalid sort option" in message or "invalid comparison" in message):
        return "Malformed requests"
    if "unrecognized enum value" in message and UNKNOWN_ENUM_NAME.search(body):
        return "Malformed requests"
    if ours.get("status") == 400 and not message.startswith("etcdserver:") and has_trailing_text(body):
        return "Malformed requests"
    if method == g.TXN and "required revision" in message:
        revisions = (int(fields[name]) for fields, name in fields_of(request) if name == "revision")
        if any(revision > 0 and revision not in readable for revision in revisions):
            return "Transactions"
    if method == g.TXN and "duplicate key" in message and deletes_a_put_unnoticed(request):
        return "Transactions"
    return None


def deletes_a_put_unnoticed(txn: Json) -> bool:
    """Whether a delete covers a put in a way that etcd's check can miss: it has no end, or both are in nested transactions."""

    def operations(kind: str, within: Json) -> Iterator[Json]:
        return (fields[name] for fields, name in fields_of(within) if name == kind)

    def covers(delete: Json, put: Json) -> bool:
        start, end, key = decoded(delete, "key"), decoded(delete, "range_end"), decoded(put, "key")
        return start <= key and (end == b"\0" or key < (end or start + b"\0"))

    nested = {"all": list(operations("request_txn", txn))}
    endless = [delete for delete in operations("request_delete_range", txn) if delete.get("range_end") == "AA=="]
    pairs = [(endless, txn), (list(operations("request_delete_range", nested)), nested)]
    return any(covers(delete, put) for deletes, scope in pairs for delete in deletes for put in operations("request_put", scope))


def tolerated(method: Method, etcds: Json, ours: Json) -> str | None:
    """Names the difference between two responses that leave both stores in the same state."""
    messages = etcds.get("message"), ours.get("message")
    if method in (g.LOCK, g.CAMPAIGN) and etcds.get("code") == 2 and messages[0] == messages[1]:
        return "Errors"
    if messages in TWO_FAULTS:
        return "Errors"
    return None
