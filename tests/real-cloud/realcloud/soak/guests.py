"""Gives an episode the guests and volumes that its plan needs, and removes what its owners have left."""
import contextlib
import random
from dataclasses import dataclass

from .. import instances, machines, services, verify
from ..api import IMAGE, SPARE, Client
from ..layout import NODES, Failed, Lab, wait_for
from . import owners, plan
from .watch import read_nova

# Each has a port. Half of the roots are volumes, and the rest are Nova's own disks.
FEATURES = [{"boot-volume", "data-volume"}, {"data-volume"}, {"boot-volume"}, set()]
GUESTS_ON_A_FAILING_NODE = 2
# Two cores carry no more beside the cloud.
GUESTS_MAX = 6
# A delete that takes longer waits for the lock of a request that hangs in nova-compute.
DELETE_SECONDS = 60


@dataclass(frozen=True)
class BoundRequest:
    request: plan.Request
    server: str
    volume: str | None


def guests_by_node(lab: Lab) -> dict[str, list[str]]:
    """Each node's instances, ordered by name."""
    servers = sorted(read_nova(lab).servers.items(), key=lambda item: item[1].name)
    return {node: [uuid for uuid, server in servers if server.host == node] for node in NODES}


def delete(lab: Lab, client: Client, server: str) -> None:
    """Resets the instance first, since Nova ignores a second request while a lost one has left its task."""

    def is_deleted() -> bool:
        return server not in read_nova(lab).servers

    before = read_nova(lab).servers[server]
    if before.task:
        owners.act(client, server, {"os-resetState": {"state": "error"}})
    client.request("DELETE", "compute", f"/servers/{server}")
    try:
        wait_for(f"{server} to be deleted", is_deleted, timeout=DELETE_SECONDS)
    except Failed:
        print(f"  restarting nova-compute on {before.host}, which has not deleted {before.name}", flush=True)
        # It completes the delete when it starts.
        services.send_signal(lab, before.host, "nova-compute", "KILL")
        wait_for(f"{server} to be deleted", is_deleted)


def has_data_volume(client: Client, server: str) -> bool:
    details = client.get("compute", f"/servers/{server}")["server"]
    root_volumes = 0 if details["image"] else 1
    return len(owners.volumes_of(client, server, are_spare=False)) > root_volumes


def populate(lab: Lab, client: Client, episode: plan.Plan) -> None:
    """Keeps as many old guests as possible, so that their leftovers add up."""
    dice = random.Random(f"guests {episode.seed}")
    present = guests_by_node(lab)
    wanted = {node: GUESTS_ON_A_FAILING_NODE if node in episode.failing_nodes else 1 for node in NODES}
    wishes: list[instances.Wish] = []
    for node in NODES:
        missing = wanted[node] - len(present[node])
        needs_volume = any(request.node == node and request.kind in owners.NEED_DATA_VOLUME
                           for request in episode.requests)
        features = [dice.choice(FEATURES) for _ in range(missing)]
        if needs_volume and not any(has_data_volume(client, server) for server in present[node]):
            features[:1] = [dice.choice(FEATURES[:2])]
        for chosen in features:
            name = f"g{episode.seed}{'abcdef'[len(wishes)]}"
            wishes.append(instances.Wish(name, node, frozenset({"port", *chosen})))
    while sum(map(len, present.values())) + len(wishes) > GUESTS_MAX:
        fullest = max(NODES, key=lambda node: len(present[node]) - wanted[node])
        delete(lab, client, present[fullest].pop(dice.randrange(len(present[fullest]))))
    if wishes:
        instances.boot(lab, wishes)


def set_power(lab: Lab, client: Client, server: str, state: str) -> None:
    if read_nova(lab).servers[server].state != state:
        owners.perform(client, "start" if state == "active" else "stop", server, None)
        wait_for(f"{server} to be {state}", lambda: read_nova(lab).servers[server].state == state)


def wait_for_volume(client: Client, volume: str, status: str) -> None:
    wait_for(f"volume {volume} to be {status}",
             lambda: client.get("block-storage", f"/volumes/{volume}")["volume"]["status"] == status)


def create_spare(client: Client) -> str:
    volume = client.create("block-storage", "volume", name=SPARE, size=1)
    wait_for_volume(client, volume, "available")
    return volume


def bind(lab: Lab, client: Client, request: plan.Request) -> BoundRequest | None:
    """Chooses the request's guest, and prepares it so that the request could succeed."""
    candidates = guests_by_node(lab)[request.node]
    if request.kind in owners.NEED_DATA_VOLUME:
        candidates = [server for server in candidates if has_data_volume(client, server)]
    if not candidates:
        return None
    server = candidates[request.position % len(candidates)]
    volume = None
    match request.kind:
        case "start":
            set_power(lab, client, server, "stopped")
        case "attach":
            volume = create_spare(client)
        case "detach":
            volume = create_spare(client)
            owners.attach(client, server, volume)
            wait_for_volume(client, volume, "in-use")
        case "back-up":
            volume = owners.volumes_of(client, server, are_spare=False)[0]
    return BoundRequest(request, server, volume)


def prepare(lab: Lab, client: Client, episode: plan.Plan) -> list[BoundRequest]:
    populate(lab, client, episode)
    # Half of the guests that earlier episodes have stopped stay so.
    dice = random.Random(f"stopped {episode.seed}")
    stopped = [uuid for uuid, server in read_nova(lab).servers.items() if server.state == "stopped"]
    started = [server for server in stopped if dice.random() < 0.5]
    for server in started:
        set_power(lab, client, server, "active")
    verify.wait_for_writes(lab, started)
    return [bound for request in episode.requests if (bound := bind(lab, client, request))]


def delete_unused(client: Client) -> None:
    """Deletes images, backups, snapshots and unattached volumes. What OpenStack refuses stays for the next time."""
    paths = [("image", f"/v2/images/{image['id']}") for image in client.get("image", "/v2/images")["images"]
             if image["id"] != IMAGE]
    for kind in "backups", "snapshots", "volumes?status=available":
        collection = kind.partition("?")[0]
        paths += [("block-storage", f"/{collection}/{item['id']}")
                  for item in client.get("block-storage", f"/{kind}")[collection]]
    for service, path in paths:
        with contextlib.suppress(Failed):
            client.request("DELETE", service, path)


def remove(lab: Lab, client: Client, servers: set[str]) -> None:
    """Deletes these instances, and any domain of theirs that Nova does not know."""
    for server in servers:
        if server in read_nova(lab).servers:
            delete(lab, client, server)
        for node in NODES:
            machines.run_on(lab, node, "sh", "-c", f"virsh destroy {server}; virsh undefine {server}; true")
