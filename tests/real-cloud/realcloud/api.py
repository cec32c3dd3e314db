"""A minimal OpenStack client. The `openstack` command would cost several seconds of CPU time per call."""
import http.client
import json
import urllib.error
import urllib.request
from collections.abc import Collection
from typing import Any

from .layout import CONTROL_PLANE, Failed, address

# Service type: name, port and path.
CATALOG = {"identity": ("keystone", 5000, "/v3"), "compute": ("nova", 8774, "/v2.1"),
           "placement": ("placement", 8778, ""), "image": ("glance", 9292, ""), "network": ("neutron", 9696, ""),
           "block-storage": ("cinder", 8776, "/v3"), "key-manager": ("barbican", 9311, ""),
           "instance-ha": ("masakari", 15868, "/v1")}
MICROVERSIONS = {"compute": "compute 2.94", "placement": "placement 1.39", "block-storage": "volume 3.64",
                 "instance-ha": "instance-ha 1.2"}
IMAGE = "0a0a0a0a-0000-4000-8000-000000000001"
NETWORK_NAME = "tenant"
# The project of nearly all instances. The decider's user has no role in it.
TENANT = "tenant"
ENCRYPTED_TYPE = "luks"
# The name of volumes to which no guest writes.
SPARE = "spare"
HOST = "OS-EXT-SRV-ATTR:host"

Json = dict[str, Any]


class Refused(Failed):
    """OpenStack has answered with a status of 4xx, so it has changed nothing."""

    def __init__(self, request: str, status: int, body: str) -> None:
        super().__init__(f"{request}: {status} {body}")
        self.status = status
        self.body = body


def url(service: str) -> str:
    _, port, path = CATALOG[service]
    return f"http://{address(CONTROL_PLANE)}:{port}{path}"


class Client:
    """A login. Each user's password is its name."""

    def __init__(self, user: str = "admin", project: str = "admin") -> None:
        self.token = ""
        domain = {"domain": {"id": "default"}}
        identity = {"methods": ["password"], "password": {"user": domain | {"name": user, "password": user}}}
        scope = {"project": domain | {"name": project}}
        self.request("POST", "identity", "/auth/tokens", {"auth": {"identity": identity, "scope": scope}})

    def request(self, method: str, service: str, path: str, body: Json | bytes | None = None) -> Json:
        headers = {"X-Auth-Token": self.token, "Accept": "application/json",
                   "Content-Type": "application/octet-stream" if isinstance(body, bytes) else "application/json"}
        if service in MICROVERSIONS:
            headers["OpenStack-API-Version"] = MICROVERSIONS[service]
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        request = urllib.request.Request(url(service) + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=120) as response:
                self.token = response.headers.get("X-Subject-Token") or self.token
                return dict(json.loads(response.read() or "{}"))
        except urllib.error.HTTPError as error:
            answer = error.read().decode()
            if error.code < 500:
                raise Refused(f"{method} {request.full_url}", error.code, answer) from None
            raise Failed(f"{method} {request.full_url}: {error.code} {answer}") from None
        except http.client.HTTPException as error:
            raise Failed(f"{method} {request.full_url}: {error!r}") from None

    def get(self, service: str, path: str) -> Json:
        return self.request("GET", service, path)

    def create(self, service: str, kind: str, prefix: str = "", /, **fields: Any) -> str:
        return str(self.request("POST", service, f"{prefix}/{kind}s", {kind: fields})[kind]["id"])

    def actions(self, server: str) -> list[Json]:
        """The instance's action history, newest first."""
        return list(self.get("compute", f"/servers/{server}/os-instance-actions")["instanceActions"])

    def servers(self, names: Collection[str] = ()) -> list[Json]:
        """The instances with these names, or else all."""
        servers = self.get("compute", "/servers/detail?all_tenants=1")["servers"]
        if unknown := set(names) - {server["name"] for server in servers}:
            raise Failed(f"there is no instance {', '.join(unknown)}")
        return sorted((it for it in servers if not names or it["name"] in names), key=lambda it: it["name"])
