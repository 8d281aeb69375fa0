"""Starts etcd or d-engine on loopback, and calls it over gRPC or the JSON gateway."""

import http.client
import json
import os
import queue
import socket
import subprocess
import threading
import time
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError

Json = dict[str, Any]

# protobuf warns about some of the malformed requests.
warnings.simplefilter("ignore", FutureWarning)

HANG_GUARD_SECONDS = 60
POOL = descriptor_pool.DescriptorPool()
DESCRIPTORS = Path(__file__).resolve().parents[4] / "d-engine-etcd/src/proto/descriptors.bin"
for file in descriptor_pb2.FileDescriptorSet.FromString(DESCRIPTORS.read_bytes()).file:
    POOL.Add(file)


@dataclass(frozen=True)
class Method:
    name: str
    gateway_path: str

    @property
    def descriptor(self) -> MethodDescriptor:
        return POOL.FindMethodByName(self.name)

    @property
    def grpc_path(self) -> str:
        return "/" + "/".join(self.name.rsplit(".", 1))

    def encode(self, request: Json) -> bytes:
        message = message_factory.GetMessageClass(self.descriptor.input_type)()
        return json_format.ParseDict(request, message).SerializeToString()

    def decode(self, encoded: bytes) -> Json:
        message = message_factory.GetMessageClass(self.descriptor.output_type).FromString(encoded)
        return json_format.MessageToDict(message, preserving_proto_field_name=True)

    def read_request(self, body: bytes, is_json: bool) -> Json:
        """Returns a request in its canonical JSON form, or an empty one if it is malformed."""
        message = message_factory.GetMessageClass(self.descriptor.input_type)()
        try:
            if is_json:
                text = body.decode().replace("\\r", "").replace("\\n", "")
                json_format.ParseDict(json.JSONDecoder().raw_decode(text)[0], message, ignore_unknown_fields=True)
            else:
                message.ParseFromString(body)
        except (DecodeError, json_format.ParseError, ValueError, TypeError):
            return {}
        return json_format.MessageToDict(message, preserving_proto_field_name=True)


WATCH = Method("etcdserverpb.Watch.Watch", "watch")


class Server:
    """One node with an empty store. A response is its JSON form, and an error is its code and message."""

    def __init__(self, name: str, program: str, directory: Path) -> None:
        with socket.socket() as first, socket.socket() as second:
            first.bind(("127.0.0.1", 0))
            second.bind(("127.0.0.1", 0))
            self.address, peers = (f"127.0.0.1:{free.getsockname()[1]}" for free in (first, second))
        if name == "etcd":
            arguments = f"""--listen-client-urls http://{self.address} --advertise-client-urls http://{self.address}
                --listen-peer-urls http://{peers} --initial-advertise-peer-urls http://{peers}
                --initial-cluster default=http://{peers} --bcrypt-cost 4 --unsafe-no-fsync --data-dir"""
        else:
            arguments = f"serve --listen {peers} --etcd-listen {self.address} --data"
        self.log = directory / f"{name}.log"
        # Variables such as ETCD_NAME are meant for another server.
        environment = {"PATH": os.environ["PATH"]}
        with self.log.open("w") as log:
            command = [program, *arguments.split(), str(directory / name)]
            self.process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.token = ""
        self.connection = http.client.HTTPConnection(self.address, timeout=HANG_GUARD_SECONDS)
        self.channel = grpc.insecure_channel(self.address, [("grpc.enable_http_proxy", 0)])

    def wait_until_healthy(self) -> None:
        deadline = time.monotonic() + HANG_GUARD_SECONDS
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                self.connection.request("GET", "/health")
                if b'"true"' in self.connection.getresponse().read():
                    return
            except OSError:
                self.connection.close()
            time.sleep(0.05)
        raise RuntimeError(f"the server did not start:\n{self.log.read_text()}")

    def stop(self) -> None:
        self.channel.close()
        self.process.kill()
        self.process.wait()

    def grpc(self, method: Method, body: bytes) -> Json:
        metadata = (("token", self.token),) if self.token else ()
        try:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = self.channel.unary_unary(method.grpc_path)
            return method.decode(call(body, timeout=HANG_GUARD_SECONDS, metadata=metadata))
        except grpc.RpcError as error:
            return {"code": error.code().value[0], "message": error.details()}

    def post(self, method: Method, body: bytes) -> Json:
        headers = {"Authorization": self.token} if self.token else {}
        self.connection.request("POST", f"/v3/{method.gateway_path}", body, headers)
        response = self.connection.getresponse()
        return {"status": response.status, **json.loads(response.read())}


class Watch:
    """One watch on its own stream. Servers may batch events differently, so only their sequence is kept."""

    def __init__(self, server: Server, request: Json) -> None:
        self.requests: queue.Queue[bytes | None] = queue.Queue()
        self.responses: queue.Queue[Json] = queue.Queue()
        self.seen: list[Json] = []
        self.has_ended = False
        watch: grpc.StreamStreamMultiCallable[bytes, bytes] = server.channel.stream_stream(WATCH.grpc_path)
        self.call = watch(iter(self.requests.get, None))
        threading.Thread(target=self.receive, daemon=True).start()
        self.requests.put(WATCH.encode({"create_request": request}))
        self.note(self.responses.get(timeout=HANG_GUARD_SECONDS))

    def receive(self) -> None:
        try:
            for response in self.call:
                self.responses.put(WATCH.decode(response))
        except grpc.RpcError as error:
            self.responses.put({"canceled": True, "cancel_reason": error.details()})

    def note(self, response: Json) -> None:
        self.has_ended |= response.get("canceled", False)
        if "events" in response:
            self.seen += response["events"]
        elif response.get("created"):
            self.seen.append(response)
        elif self.has_ended:
            self.seen.append({**response, "header": None})

    def catch_up(self, revision: int) -> None:
        """Receives every event up to `revision`. etcd ignores a progress request while the watch is behind."""
        deadline = time.monotonic() + HANG_GUARD_SECONDS
        while not self.has_ended:
            if time.monotonic() > deadline:
                raise TimeoutError(f"a watch did not reach revision {revision}: {self.seen}")
            try:
                response = self.responses.get(timeout=0.02)
            except queue.Empty:
                self.requests.put(WATCH.encode({"progress_request": {}}))
                continue
            self.note(response)
            if response.get("watch_id") == "-1" and int(response["header"]["revision"]) >= revision:
                return

    def close(self) -> None:
        self.requests.put(None)
        self.call.cancel()
