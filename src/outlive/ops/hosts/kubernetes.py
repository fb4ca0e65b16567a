"""The API of Kubernetes, as a pod reaches it: GET and DELETE by name, in its own namespace.

The official client is larger than all the rest of the image, which every pod copies at its start.
"""

import asyncio
import ssl
from pathlib import Path
from typing import Any

from outlive.config import kubernetes_address
from outlive.errors import Misuse
from outlive.ops import client

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
SECONDS_MAX = 3.0
Object = dict[str, Any]


class Kubernetes:
    """Calls raise as `client.ask` does."""

    def __init__(self) -> None:
        try:
            self._namespace = (ACCOUNT / "namespace").read_text()
            self._tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
            self._tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # it refuses the authorities of many older clusters
        except OSError as error:
            raise Misuse(f"no service account - {ACCOUNT}", "host.stateful_set is for pods that have one") from error

    async def get(self, kind: str, name: str) -> Object | None:
        """Return an object, if there is one; `kind` is as in "pods"."""
        try:
            return await self._call("GET", kind, name)
        except client.NotFound:
            return None

    async def delete(self, kind: str, seen: Object, *, force: bool = False) -> None:
        """Delete the object that was seen, and no later one of its name. With `force`, don't wait for its node."""
        options = {"preconditions": {"uid": seen["metadata"]["uid"]}, "gracePeriodSeconds": 0 if force else None}
        await self._call("DELETE", kind, seen["metadata"]["name"], options)

    async def _call(self, method: str, kind: str, name: str, body: object = None) -> Object:
        group = "apis/apps/v1" if kind == "statefulsets" else "api/v1"
        url = f"https://{kubernetes_address()}/{group}/namespaces/{self._namespace}/{kind}/{name}"
        fields = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}  # the kubelet renews it
        return await asyncio.to_thread(client.ask, url, method, SECONDS_MAX, body, fields, self._tls)
