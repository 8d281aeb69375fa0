"""Sends a command and a query to the counter of bytes in docs/state-machine.md."""

from client import Unknown
from options import client_from_arguments

client = client_from_arguments()

try:
    print("the counter is now", client.propose(b"hello").decode())
except Unknown:
    print("the command may have been applied, or may be applied later")
print("a query returns", client.read(b"").decode())
client.close()
