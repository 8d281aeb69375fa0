#!/usr/bin/env python3
"""Prints a Rust file that uses every public item of the libraries, and so compiles only if none was removed or changed.

Usage: api.py [--backup] [EARLIER.rs ...]. Checks that one of the earlier files already contains are left out.
The checks of d-engine-backup go into a file of their own, which --backup prints.
"""
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LIBRARIES = ["d-engine"] + ["d-engine-" + name for name in "api backup cli core etcd file harness kv mem net raft redb sled test-suite types".split()]
FEATURES = ",".join("d-engine/" + name for name in "mem prometheus sled test-suite testing".split())
PUBLIC = {}  # full path of a definition -> the shortest path by which others reach it
# Crates that another one re-exports as a whole. Their checks use that crate's name, as those of earlier releases do.
REEXPORTED = {"d_engine_types": "d_engine_core", "d_engine_api": "d_engine_net"}
# Where the standard library and others keep what they export elsewhere.
PRIVATE = {
    "core::ops::range::": "std::ops::", "core::future::future::": "std::future::", "core::ops::deref::": "std::ops::",
    "core::iter::traits::iterator::": "std::iter::", "core::iter::traits::collect::": "std::iter::",
    "core::iter::traits::double_ended::": "std::iter::", "core::iter::traits::exact_size::": "std::iter::",
    "alloc::collections::btree::map::": "std::collections::", "alloc::collections::btree::set::": "std::collections::",
    "std::collections::hash::map::": "std::collections::", "std::collections::hash::set::": "std::collections::",
    "core::net::socket_addr::": "std::net::", "core::ops::function::": "std::ops::", "std::io::error::": "std::io::",
    "core::ops::drop::": "std::ops::", "core::str::traits::": "std::str::",
    "core::task::wake::": "std::task::", "serde_core::ser::": "serde::", "tokio::time::instant::": "tokio::time::",
    "tokio::net::tcp::listener::": "tokio::net::", "d_engine_test_suite::crash::process::": "d_engine_test_suite::",
    "core::ops::arith::": "std::ops::", "core::ops::async_function::": "std::ops::", "core::slice::iter::": "std::slice::",
    "core::iter::adapters::cloned::": "std::iter::", "core::iter::adapters::filter_map::": "std::iter::",
    "bytes::buf::buf_impl::": "bytes::", "bytes::buf::buf_mut::": "bytes::", "futures_core::future::": "futures_util::future::",
    "futures_core::stream::": "futures_util::stream::", "object_store::": "d_engine_backup::object_store::",
    "http::": "tonic::codegen::http::", "metrics_exporter_prometheus::common::": "metrics_exporter_prometheus::",
    "prost::error::": "prost::", "prost::message::": "prost::", "serde_json::value::": "serde_json::",
    "tonic::codec::decode::": "tonic::", "tonic::status::": "tonic::",
    "d_engine::builder::": "d_engine::",
    "core::convert::": "std::convert::", "bytes::bytes::": "bytes::", "core::fmt::": "std::fmt::",
    "core::error::": "std::error::", "core::": "std::", "alloc::": "std::",
}
PRELUDE = {
    "AsRef", "Box", "Clone", "Copy", "Default", "Eq", "Fn", "FnMut", "FnOnce", "From", "Into", "IntoIterator", "Iterator",
    "Option", "Ord", "PartialEq", "PartialOrd", "Result", "Send", "Sized", "String", "Sync", "Vec",
}
# Every type has or lacks these by its fields; those of others say nothing about an API.
SILENT = {"StructuralPartialEq", "Freeze", "UnsafeUnpin", "Unpin", "Drop", "UnwindSafe", "RefUnwindSafe"}
# The clients that tonic generates are pinned by name only: their methods follow from the .proto files and are slow to compile.
GENERATED_CLIENT = re.compile(r"d_engine_etcd::proto::\w+::\w+_client::")
# A bound that other crates cannot name. The checks of earlier releases call its methods on a concrete type.
UNNAMEABLE = "d_engine_mem::shared_map::Contents"


def kind(item):
    return next(iter(item["inner"].items()))


class Crate:
    def __init__(self, path):
        with open(path) as file:
            data = json.load(file)
        self.index, self.paths = data["index"], data["paths"]
        self.root = self.index[str(data["root"])]
        self.name = self.root["name"]
        self.exported = defaultdict(list)  # id -> public paths
        self.prefix = REEXPORTED.get(self.name, self.name)
        self.walk(self.root, self.prefix)

    def walk(self, module, path):
        for child in module["inner"]["module"]["items"]:
            item = self.index.get(str(child))
            if item is None or item["visibility"] != "public":
                continue
            what, inner = kind(item)
            if what == "use":
                target = self.index.get(str(inner["id"]))
                if inner["is_glob"] and target is not None:
                    self.walk(target, path)
                elif not inner["is_glob"]:
                    self.export(str(inner["id"]), f"{path}::{inner['name']}")
            else:
                self.export(str(child), f"{path}::{item['name']}")

    def export(self, id, path):
        self.exported[id].append(path)
        item = self.index.get(id)
        if item and "module" in item["inner"]:
            self.walk(item, path)

    def definition(self, id, path=""):
        known = self.paths.get(str(id))
        return "::".join(known["path"]) if known else re.sub(r"^\$?crate", self.name, path)


def public(path):
    if path in PUBLIC:
        return PUBLIC[path]
    for private, exported in PRIVATE.items():
        if path.startswith(private):
            path = exported + path[len(private):]
            break
    return path.split("::")[-1] if re.match("std::(?!io::|fmt::)", path) and path.split("::")[-1] in PRELUDE else path


class Signature:
    """Types as text. `self_type` stands for Self, `elided` for lifetimes without a name."""

    def __init__(self, crate, self_type="Self", elided=None):
        self.crate, self.self_type, self.elided = crate, self_type, elided

    def type(self, t):
        (what, inner), = t.items()
        return getattr(self, what)(inner)

    def generic(self, name):
        return self.self_type if name == "Self" else name

    def primitive(self, name):
        return "!" if name == "never" else name

    def tuple(self, parts):
        return "(" + "".join(self.type(part) + ", " for part in parts) + ")"

    def slice(self, inner):
        return f"[{self.type(inner)}]"

    def array(self, inner):
        return f"[{self.type(inner['type'])}; {inner['len']}]"

    def borrowed_ref(self, inner):
        lifetime = inner["lifetime"] or self.elided or ""
        target = self.type(inner["type"])
        target = f"({target})" if " + " in target and target.startswith(("dyn", "impl")) else target
        return f"&{lifetime} {'mut ' if inner['is_mutable'] else ''}{target}"

    def resolved_path(self, inner):
        return public(self.crate.definition(inner["id"], inner["path"])) + self.args(inner["args"])

    def args(self, args):
        if not args:
            return ""
        if "parenthesized" in args:
            args = args["parenthesized"]
            output = f" -> {self.type(args['output'])}" if args["output"] else ""
            return "(" + ", ".join(map(self.type, args["inputs"])) + ")" + output
        args = args["angle_bracketed"]
        parts = []
        for (what, value), in (arg.items() for arg in args["args"] if arg != "infer"):
            if what == "lifetime":
                parts.append(self.elided or value if value == "'_" else value)
            else:
                parts.append(self.type(value) if what == "type" else value["expr"])
        for constraint in args["constraints"]:
            (how, value), = constraint["binding"].items()
            if how == "equality":
                parts.append(f"{constraint['name']} = {self.type(value['type'])}")
            else:
                parts.append(f"{constraint['name']}: {self.bounds(value)}")
        return f"<{', '.join(parts)}>" if parts else ""

    def bound(self, bound):
        (what, inner), = bound.items()
        if what == "outlives":
            return self.elided or inner if inner == "'_" else inner
        if what == "use":
            return ""
        higher = self.higher(inner["generic_params"])
        return {"maybe": "?", "none": ""}.get(inner["modifier"], "") + higher + self.resolved_path(inner["trait"])

    def higher(self, parameters):
        return f"for<{', '.join(parameter['name'] for parameter in parameters)}> " if parameters else ""

    def bounds(self, bounds):
        return " + ".join(filter(None, map(self.bound, bounds)))

    def impl_trait(self, bounds):
        return "impl " + self.bounds(bounds)

    def dyn_trait(self, inner):
        traits = [self.higher(t["generic_params"]) + self.resolved_path(t["trait"]) for t in inner["traits"]]
        return "dyn " + " + ".join(traits + ([inner["lifetime"]] if inner["lifetime"] else []))

    def qualified_path(self, inner):
        owner = self.type(inner["self_type"])
        if inner["trait"]:
            return f"<{owner} as {self.resolved_path(inner['trait'])}>::{inner['name']}{self.args(inner['args'])}"
        return f"{owner}::{inner['name']}"

    def function_pointer(self, inner):
        output = f" -> {self.type(inner['sig']['output'])}" if inner["sig"]["output"] else ""
        return self.higher(inner["generic_params"]) + f"fn({', '.join(self.type(t) for _, t in inner['sig']['inputs'])}){output}"

    def generics(self, *all_generics, more=()):
        lifetimes, names, where = list(more), [], []
        for generics in all_generics:
            for parameter in generics["params"]:
                (what, inner), = parameter["kind"].items()
                if what == "lifetime":
                    lifetimes.append(parameter["name"] + (": " + " + ".join(inner["outlives"]) if inner["outlives"] else ""))
                elif what == "type" and not inner["is_synthetic"]:
                    bounds = self.bounds(inner["bounds"])
                    names.append(parameter["name"] + (f": {bounds}" if bounds else ""))
                elif what == "const":
                    names.append(f"const {parameter['name']}: {self.type(inner['type'])}")
            for predicate in generics["where_predicates"]:
                (what, inner), = predicate.items()
                if what == "bound_predicate":
                    where.append(f"{self.higher(inner['generic_params'])}{self.type(inner['type'])}: {self.bounds(inner['bounds'])}")
                elif what == "lifetime_predicate":
                    where.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
        names = lifetimes + names
        return f"<{', '.join(names)}>" if names else "", f" where {', '.join(where)}" if where else ""


def has_elided(value):
    if isinstance(value, dict):
        if "borrowed_ref" in value and value["borrowed_ref"]["lifetime"] is None:
            return True
        if value.get("lifetime") == "'_" or value.get("outlives") == "'_":
            return True
        return any(map(has_elided, value.values()))
    return isinstance(value, list) and any(map(has_elided, value))


OUT = []
NUMBER = 0


def emit(text):
    global NUMBER
    NUMBER += 1
    OUT.append(text.replace("@", f"f{NUMBER}"))


def function(crate, item, path, owner=None, generics=()):
    """A function with the same signature that calls this one."""
    inner = item["inner"]["function"]
    inputs = inner["sig"]["inputs"]
    borrows = bool(inputs) and inputs[0][0] == "self" and "borrowed_ref" in inputs[0][1]
    elided = "'s" if borrows and has_elided(inner["sig"]["output"]) else None
    plain, named = Signature(crate, owner), Signature(crate, owner, elided)
    parameters = []
    for place, (name, t) in enumerate(inputs):
        signature = named if place == 0 and borrows else plain
        parameters.append(f"a{place}: {signature.type(t)}")
    names, where = named.generics(*generics, inner["generics"], more=["'s"] if elided else [])
    output = f" -> {named.type(inner['sig']['output'])}" if inner["sig"]["output"] else ""
    is_async = inner["header"]["is_async"]
    own = [p["name"] for p in inner["generics"]["params"] if "type" in p["kind"] and not p["kind"]["type"]["is_synthetic"]]
    if any(not re.search(rf"\b{name}\b", " ".join(parameters) + output + where) for name in own):
        path += f"::<{', '.join(own)}>"
    call = f"{path}({', '.join(f'a{place}' for place in range(len(inputs)))}){'.await' if is_async else ''}"
    emit(f"{'async ' if is_async else ''}fn @{names}({', '.join(parameters)}){output}{where} {{ {call} }}")


# Fields that only a feature adds: the tests of the consensus core switch `mutants` on for the whole workspace.
MORE_FIELDS = {"d_engine_raft::Config": ["..d_engine_raft::Config::new(1, String::new())"]}


def identifier(name: str) -> str:
    """A field or method name as it is written in source code."""
    return "r#type" if name == "type" else name


def members(crate, item, path):
    what, inner = kind(item)
    signature = Signature(crate)
    parameters = inner["generics"]["params"]
    names = [p["name"] for p in parameters]
    owner = path + (f"<{', '.join(names)}>" if names else "")
    names, where = signature.generics(inner["generics"])
    if what == "struct":
        plain = inner["kind"].get("plain") if isinstance(inner["kind"], dict) else None
        fields = [crate.index[str(id)] for id in plain["fields"]] if plain else []
        fields = [field for field in fields if field["visibility"] == "public"]
        types = [(identifier(field["name"]), signature.type(field["inner"]["struct_field"])) for field in fields]
        if fields and not plain["has_stripped_fields"] and "non_exhaustive" not in str(item["attrs"]):
            arguments = ", ".join(f"{name}: {t}" for name, t in types)
            given = ", ".join([name for name, _ in types] + MORE_FIELDS.get(path, []))
            emit(f"fn @{names}({arguments}) -> {owner}{where} {{ {path} {{ {given} }} }}")
        elif fields:
            tuple = "".join(t + ", " for _, t in types)
            emit(f"fn @{names}(of: {owner}) -> ({tuple}){where} {{ ({''.join('of.' + name + ', ' for name, _ in types)}) }}")
    if what == "enum":
        arms = []
        for id in inner["variants"]:
            variant = crate.index[str(id)]
            shape = variant["inner"]["variant"]["kind"]
            arms.append(f"{path}::{variant['name']}" + pattern(crate, variant, shape))
        emit(f"fn @{names}(of: {owner}){where} {{ match of {{ {' | '.join(arms)} => {{}} #[allow(unreachable_patterns)] _ => {{}} }} }}")
    traits = []
    for id in inner["impls"]:
        block = crate.index[str(id)]["inner"]["impl"]
        if block["is_synthetic"] and block["is_negative"] or block["blanket_impl"]:
            continue
        of = Signature(crate, Signature(crate).type(block["for"]))
        if block["trait"] is None:
            for id in block["items"]:
                member = crate.index[str(id)]
                if member["visibility"] != "public":
                    continue
                target = f"<{of.self_type}>::{identifier(member['name'])}"
                if "function" in member["inner"]:
                    function(crate, member, target, of.self_type, [block["generics"]])
                elif "assoc_const" in member["inner"] and not names:
                    emit(f"const _: {of.type(member['inner']['assoc_const']['type'])} = {target};")
        elif not block["generics"]["params"] and not names and block["trait"]["path"].split("::")[-1] not in SILENT:
            traits.append(Signature(crate, of.self_type, STATIC).resolved_path(block["trait"]))
    if traits:
        emit(f"const _: fn() = || {{ fn is<T: {' + '.join(sorted(set(traits)))}>() {{}} is::<{owner}>() }};")


def pattern(crate, variant, shape):
    if shape == "plain":
        return ""
    if "tuple" in shape:
        return "(" + ", ".join("_" for _ in shape["tuple"]) + ")"
    names = [crate.index[str(id)]["name"] for id in shape["struct"]["fields"]]
    return " { " + "".join(f"{name}: _, " for name in names) + ".. }"


def trait(crate, item, path):
    """Its methods can be called; and it can be implemented with the methods that it requires, and no other."""
    inner = item["inner"]["trait"]
    required = []
    for id in inner["items"]:
        member = crate.index[str(id)]
        what, value = kind(member)
        signature = Signature(crate)
        if what == "function" and not value["has_body"]:
            names, where = signature.generics(value["generics"])
            inputs = ", ".join(f"{'self' if name == 'self' else f'_a{place}'}: {signature.type(t)}" for place, (name, t) in enumerate(value["sig"]["inputs"]))
            output = f" -> {signature.type(value['sig']['output'])}" if value["sig"]["output"] else ""
            required.append(f"{'async ' if value['header']['is_async'] else ''}fn {member['name']}{names}({inputs}){output}{where} {{ loop {{}} }}")
        elif what == "function":
            generics = {"params": [{"name": "S", "kind": {"type": {"bounds": [], "is_synthetic": False}}}], "where_predicates": []}
            function(crate, member, f"<S as {path}>::{member['name']}", "S", [generics])
            OUT[-1] = re.sub(r"\bS([,>])", rf"S: {path}\1", OUT[-1], count=1)
        elif what == "assoc_const":
            constant = f"{member['name']}: {signature.type(value['type'])}"
            required += [f'const {constant} = "mine";'] if value["value"] is None else []
            emit(f"fn @<S: {path}>() -> {Signature(crate, 'S', STATIC).type(value['type'])} {{ <S as {path}>::{member['name']} }}")
        elif what == "assoc_type" and value["type"] is None:
            required.append(f"type {member['name']} = {ASSOCIATED[member['name']]};")
    if path not in SEALED:
        above = [IMPLEMENTED.get(Signature(crate).bound(bound), "") for bound in inner["bounds"] if "trait_bound" in bound]
        IMPLEMENTED[path] = " ".join(above) + f" impl {path} for Mine {{ {' '.join(required)} }}"
        emit(f"const _: () = {{ #[derive(Debug)] struct Mine; {IMPLEMENTED[path]} }};")


# Traits that other crates cannot implement, and those with a parameter.
SEALED = {
    "d_engine::state_machine::SharedStateMachine", "d_engine::app::Data", "d_engine::app::Prefix", "d_engine_net::network::Stream",
    "d_engine_test_suite::SimulatedDisk",
}
STATIC = "'static"
IMPLEMENTED = {}  # trait -> its implementation with those above it
ASSOCIATED = {
    "Engine": "d_engine_mem::MemStorageEngine", "LogStore": "d_engine_mem::MemLogStore",
    "MetaStore": "d_engine_mem::MemMetaStore", "Store": "d_engine_mem::MemKvStore",
    "Machine": "d_engine_kv::KvStateMachine", "Log": "d_engine_mem::MemStorageEngine", "Data": "d_engine_mem::MemKvStore",
    "Command": "()", "Output": "()", "Error": "()", "Query": "()", "Answer": "()", "Event": "()",
}


def documented():
    """What rustdoc knows of the libraries, as JSON files."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "api"
    command = [os.environ.get("CARGO", "cargo"), "doc", "--locked", "--no-deps", "--lib", "--target-dir", target, "--features", FEATURES]
    # This output of rustdoc is unstable; the variable allows it on a stable toolchain.
    flags = {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": "-Z unstable-options --output-format json"}
    packages = [argument for name in LIBRARIES for argument in ("--package", name)]
    subprocess.run(command + packages, cwd=ROOT, env=os.environ | flags, check=True)
    return [target / "doc" / (name.replace("-", "_") + ".json") for name in LIBRARIES]


def without_number(check: str) -> str:
    """The check without its function's serial number, which differs between runs."""
    return re.sub(r"\bfn f\d+", "fn f", check, count=1)


def not_pinned(checks: list[str], earlier: list[str]) -> list[str]:
    """The checks that none of the earlier files contains."""
    pinned = {without_number(line) for path in earlier for line in Path(path).read_text().splitlines()}
    return [check for check in checks if without_number(check) not in pinned]


def main():
    earlier = [argument for argument in sys.argv[1:] if argument != "--backup"]
    crates = [Crate(path) for path in documented()]
    for crate in crates:
        for id, paths in crate.exported.items():
            if id in crate.index:
                PUBLIC[crate.definition(id) if id in crate.paths else paths[0]] = min(paths, key=len)
    for crate in crates:
        if (crate.name == "d_engine_backup") != ("--backup" in sys.argv):
            continue
        uses = sorted(path for id, paths in crate.exported.items() for path in paths if "macro" not in crate.index.get(id, {"inner": {}})["inner"])
        for name in sorted({crate.name, crate.prefix}):
            OUT.append(f"use {name}::{{{', '.join(path.split('::', 1)[1] + ' as _' for path in uses)}}};")
        for id, paths in crate.exported.items():
            item = crate.index.get(id)
            if item is None:
                continue
            path, (what, inner) = min(paths, key=len), kind(item)
            if GENERATED_CLIENT.match(path):
                continue
            if what == "function":
                function(crate, item, path)
            elif what in ("struct", "enum"):
                members(crate, item, path)
            elif what == "trait":
                trait(crate, item, path)
            elif what in ("constant", "static"):
                emit(f"const _: {Signature(crate).type(inner['type'])} = {path};")
    print("//! Every public item that no earlier release pins. Generated by `api.py` from the released commit.")
    print('#![allow(dead_code, deprecated, unused, clippy::all, clippy::pedantic, reason = "generated; it only has to compile")]')
    print("\n".join(not_pinned([check for check in OUT if UNNAMEABLE not in check], earlier)))


main()
