"""Creates the tenant's instances, with their ports, volumes and server groups."""
from dataclasses import dataclass

from . import verify
from .api import ENCRYPTED_TYPE, IMAGE, NETWORK_NAME, TENANT, Client, Json
from .layout import Failed, Lab, wait_for

SECOND_TENANT = "accounting"
FEATURES = {
    "second-project": f"the project {SECOND_TENANT}, which cannot have a port",
    "port": "a port",
    "boot-volume": "a root volume",
    "data-volume": "a second volume, which gets every record too",
    "encrypted-volume": "the same, encrypted; needs `up --barbican`",
    "config-drive": "a config drive",
    "swap": "a swap disk",
    "scratch": "swap and ephemeral disks",
    "anti-affinity": "membership in an anti-affinity group that allows two instances per host",
    "affinity": "membership in an affinity group"}


@dataclass(frozen=True)
class Wish:
    """An instance to create, written as NAME:NODE[:FEATURE,...]."""
    name: str
    node: str
    features: frozenset[str]

    @staticmethod
    def parse(text: str) -> "Wish":
        name, node, *rest = text.split(":")
        features = frozenset(",".join(rest).split(",")) - {""}
        if unknown := features - FEATURES.keys():
            raise Failed(f"there is no feature {', '.join(unknown)}")
        return Wish(name, node, features)


def server_group(client: Client, policy: str) -> str:
    for group in client.get("compute", "/os-server-groups")["server_groups"]:
        if group["policy"] == policy:
            return str(group["id"])
    rules = {"rules": {"max_server_per_host": 2}} if policy == "anti-affinity" else {}
    body = {"server_group": {"name": policy, "policy": policy, **rules}}
    return str(client.request("POST", "compute", "/os-server-groups", body)["server_group"]["id"])


def disks(wish: Wish) -> list[Json]:
    volume = {"destination_type": "volume", "volume_size": 1, "delete_on_termination": True}
    kinds: dict[str, Json] = {
        "boot-volume": {"source_type": "image", "uuid": IMAGE, "boot_index": 0},
        "data-volume": {"source_type": "blank"},
        "encrypted-volume": {"source_type": "blank", "volume_type": ENCRYPTED_TYPE}}
    image = {"source_type": "image", "destination_type": "local", "uuid": IMAGE, "boot_index": 0}
    root = [] if "boot-volume" in wish.features else [image]
    return root + [volume | fields for feature, fields in kinds.items() if feature in wish.features]


def create(client: Client, wish: Wish) -> str:
    # `host` is a hint for this boot only. An availability zone of the form nova:HOST would pin evacuations too.
    fields: Json = {"name": wish.name, "host": wish.node, "networks": "none",
                    "flavorRef": min(wish.features & {"scratch", "swap"}, default="tiny"),
                    "config_drive": "config-drive" in wish.features, "block_device_mapping_v2": disks(wish)}
    if "boot-volume" not in wish.features:
        fields["imageRef"] = IMAGE
    if "port" in wish.features:
        network = client.get("network", f"/v2.0/networks?name={NETWORK_NAME}")["networks"][0]
        fields["networks"] = [{"uuid": network["id"]}]
    body: Json = {"server": fields}
    for policy in wish.features & {"affinity", "anti-affinity"}:
        body["os:scheduler_hints"] = {"group": server_group(client, policy)}
    return str(client.request("POST", "compute", "/servers", body)["server"]["id"])


def wait_for_build(client: Client, server: str) -> None:
    path = f"/servers/{server}"
    wait_for(server, lambda: client.get("compute", path)["server"]["status"] != "BUILD", period=2)
    if fault := client.get("compute", path)["server"].get("fault"):
        raise Failed(f"{server} failed: {fault['message']}")


def owner(wish: Wish) -> Client:
    """Logs in to the instance's project. The second one is created when it is first needed."""
    if "second-project" not in wish.features:
        return Client(project=TENANT)
    client = Client()
    if not client.get("identity", f"/projects?name={SECOND_TENANT}")["projects"]:
        project = client.create("identity", "project", name=SECOND_TENANT)
        user, role = (client.get("identity", f"/{kind}?name=admin")[kind][0]["id"] for kind in ("users", "roles"))
        client.request("PUT", "identity", f"/projects/{project}/users/{user}/roles/{role}")
    return Client(project=SECOND_TENANT)


def boot(lab: Lab, wishes: list[Wish]) -> list[str]:
    """Returns the IDs once every guest writes."""
    servers = []
    for wish in wishes:
        client = owner(wish)
        servers.append(create(client, wish))
        # One at a time: Nova's late check of a group's policy fails members that are built together.
        wait_for_build(client, servers[-1])
    verify.wait_for_writes(lab, servers)
    return servers
