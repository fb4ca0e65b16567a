"""`helm test`: write, delete the leader's pod, and read the write back. Nobody else may write meanwhile."""

import asyncio
import sys
import time
from urllib.request import Request, urlopen

from outlive.limits import REPLICAS_MAX
from outlive.ops.hosts.kubernetes import Kubernetes

release, port, write, body, read = sys.argv[1:]


def ask(path: str, data: bytes | None = None) -> bytes:
    """Return the service's answer."""
    request = Request(f"http://{release}:{port}{path}", data, {"Content-Type": "application/json"})
    return urlopen(request, timeout=15).read()  # noqa: S310 - the scheme is given above


def leads(pod: str) -> bool:
    """Say whether a pod is there, and leads."""
    try:
        return urlopen(f"http://{pod}.{release}-peers:15091/leader", timeout=2).status == 200
    except OSError:
        return False


async def delete(name: str) -> None:
    """Return once that pod is gone."""
    api = Kubernetes()
    pod = await api.get("pods", name)
    await api.delete("pods", pod)
    while (now := await api.get("pods", name)) and now["metadata"]["uid"] == pod["metadata"]["uid"]:
        await asyncio.sleep(0.5)


if not (write and read):
    sys.exit("error: nothing to write - set the values test.write, test.body and test.read")
before = ask(read)
ask(write, body.encode())
if (written := ask(read)) == before:
    sys.exit(f"error: {read} does not show the write - set test.read to a path that does")
while not (leader := next(filter(leads, (f"{release}-{ordinal}" for ordinal in range(REPLICAS_MAX))), "")):
    time.sleep(0.5)
asyncio.run(delete(leader))
if (after := ask(read)) != written:
    sys.exit(f"error: {read} gave {written[:200]!r} before, and gives {after[:200]!r} now")
sys.stdout.write(f"the write has outlived {leader}\n")
