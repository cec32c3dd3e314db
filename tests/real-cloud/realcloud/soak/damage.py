"""Finds what is not in order after an episode, and tells apart what OpenStack has done without the product."""
import json
import time
from dataclasses import dataclass, replace

from .. import machines, pinger, product, resources, verify
from ..api import HOST, Client, Json
from ..faults import FAULTS
from ..layout import CONTROL_PLANE, NODES, STORAGE, Lab
from .stage import Disruption, Stage
from .watch import Migration

# A guest writes and answers four times per second, but its machine is busy.
FRESH_SECONDS = 10
# The faults that stop a host's guests.
STOPPING_FAULTS = FAULTS.keys() - {"management-cut", "daemons-hang"}
# OpenStack does not notice a fault of these.
PRODUCT_SERVICES = {"agent", "decider"}
# A fault interrupts a request if it overlaps this time after the request.
REQUEST_SECONDS = 60
# Nova records these for the decider's evacuations and starts.
MOVES_AND_STARTS = {"evacuate", "start", "reboot"}
# The status that a volume keeps if an owner's request never ends, and the kind of that request.
UNFINISHED_REQUESTS = {"detaching": "detach", "reserved": "attach", "attaching": "attach", "backing-up": "back-up"}


@dataclass(frozen=True)
class Damage:
    text: str
    server: str | None = None
    is_downtime: bool = False
    # Whether only an owner's request can have left it: a migration's record or binding, or what a failed action leaves.
    is_owners_leftover: bool = False
    # Why this is OpenStack's doing, if it is.
    evidence: str | None = None


def is_writing(lab: Lab, server: str) -> bool:
    return time.time() - verify.last_write(lab, server) < FRESH_SECONDS


def guests_down(stage: Stage) -> list[str]:
    client = Client()
    return [server["name"] for server in client.servers()
            if not is_writing(stage.lab, server["id"]) and verify.should_run(client, server)]


def host_damage(stage: Stage) -> list[Damage]:
    """Needs no request to OpenStack, so it can be called often."""
    found = [Damage(f"{node} is off") for node in NODES if not machines.pid_of(stage.lab, node)]
    found += [Damage(f"{node} is {service}") for node, service in stage.watch.nova.services.items()
              if not service.is_in_service]
    for incident in stage.watch.open_incidents:
        needs = "".join(f"; {need['code']}: {need['message']}" for need in incident["needs"])
        found.append(Damage(f"incident {incident['id']} of {incident['host']} is {incident['state']}{needs}"))
    if time.time() - min(stage.watch.nova.time, stage.watch.incidents_read_at) > FRESH_SECONDS:
        found.append(Damage("a database does not answer"))
    return found


def owners_actions(stage: Stage, client: Client, server: Json) -> list[Json]:
    """The requests that Nova has accepted during the episode. One that has failed has a `message`."""
    actions = client.actions(server["id"])
    return [action for action in actions if action["user_id"] == server["user_id"]
            and product.seconds_of(action["start_time"]) > stage.watch.began]


def has_rebuild_lost_allocation(stage: Stage, client: Client, server: Json, actions: list[Json]) -> bool:
    """nova-compute cleans up after an owner's failed rebuild as after an evacuation, and so frees its own host."""
    has_failed_rebuild = any(action["action"] == "rebuild" and action["message"] for action in actions)
    if not has_failed_rebuild or has_moved(stage, server["id"]):
        return False
    return not client.get("placement", f"/allocations/{server['id']}")["allocations"]


def has_moved(stage: Stage, server: str) -> bool:
    """Whether a migration or an evacuation has begun during the episode, whatever its outcome."""
    return any(migration.server == server for migration in new_migrations(stage).values())


def has_owner_left_status(stage: Stage, server: str, status: str) -> bool:
    """An evacuation changes a volume's status too, but a start or a reboot does not."""
    kinds = {request.kind for request in stage.requests if request.server == server and not request.is_refused}
    return UNFINISHED_REQUESTS.get(status) in kinds and not has_moved(stage, server)


def hosts_of(stage: Stage, server: str) -> set[str | None]:
    """The hosts on which Nova has had the instance during the episode."""
    return {state.servers[server].host for state in stage.watch.history if server in state.servers}


def was_on_fenced_host(stage: Stage, server: str) -> bool:
    states = [state for state in stage.watch.history if server in state.servers]
    hosts = hosts_of(stage, server)
    return any(service.is_forced_down for state in states for host, service in state.services.items() if host in hosts)


def guest_damage(stage: Stage, client: Client, server: Json) -> list[Damage]:
    def damage(text: str, is_downtime: bool = False) -> Damage:
        return Damage(f"{server['name']}: {text}", server["id"], is_downtime)

    actions = owners_actions(stage, client, server)
    if any(action["action"] == "delete" for action in actions):
        # After a fence this is not excused, like downtime: without the fence, the returning host would have deleted it.
        is_after_fence = was_on_fenced_host(stage, server["id"])
        return [damage(f"its owner has deleted it, but it is {server['status']}", is_downtime=is_after_fence)]
    # Such a record holds the instance's allocation, which `migration_damage` reports.
    has_open_migration = is_owner_moving(stage, server["id"], server[HOST])
    has_lost_allocation = has_rebuild_lost_allocation(stage, client, server, actions)
    is_allocation_reported = has_open_migration or has_lost_allocation
    found = [damage(problem) for problem in resources.host_problems(client, server, is_allocation_reported)]
    leftovers = resources.owners_leftovers(client, server)
    found += [replace(damage(problem), is_owners_leftover=True) for problem in leftovers]
    for volume in resources.busy_volumes(client, server):
        is_owners_leftover = has_owner_left_status(stage, server["id"], volume["status"])
        found.append(replace(damage(resources.status_problem(volume)), is_owners_leftover=is_owners_leftover))
    if has_lost_allocation:
        found.append(replace(damage("its failed rebuild has removed its allocation"), is_owners_leftover=True))
    if server["OS-EXT-STS:task_state"] or server["status"] not in ("ACTIVE", "SHUTOFF"):
        state = damage(f"it is {server['OS-EXT-STS:vm_state']}, with the task {server['OS-EXT-STS:task_state']}")
        found.append(replace(state, is_owners_leftover=any(action["message"] for action in actions)))
    if verify.should_run(client, server):
        answers = [pinger.last_answer(stage.lab, port["mac_address"]) for port in resources.ports_of(client, server)]
        if not is_writing(stage.lab, server["id"]):
            found.append(damage("it does not write", is_downtime=True))
        elif time.time() - max(answers, default=0) > FRESH_SECONDS:
            found.append(damage("it writes, but answers no ping", is_downtime=True))
    return found


def new_migrations(stage: Stage) -> dict[int, Migration]:
    return {number: migration for number, migration in stage.watch.nova.migrations.items()
            if number not in stage.watch.history[0].migrations}


def is_owner_moving(stage: Stage, server: str, host: str) -> bool:
    """Whether an owner's migration of this episode is still open, and the instance is still on its source."""
    return any((migration.server, migration.source) == (server, host) and migration.kind != "evacuation"
               and migration.status not in resources.CLOSED_MIGRATIONS for migration in new_migrations(stage).values())


def migration_damage(stage: Stage, client: Client) -> list[Damage]:
    """While an owner's move runs, its record holds the instance's allocation on the source."""
    found = []
    for migration in new_migrations(stage).values():
        # An evacuation is `done` until its source has cleaned up.
        is_open = migration.status == "done" or migration.status not in resources.CLOSED_MIGRATIONS
        has_allocation = bool(client.get("placement", f"/allocations/{migration.uuid}")["allocations"])
        if is_open or has_allocation:
            text = f"{stage.watch.nova.name_of(migration.server)}: its {migration}"
            found.append(Damage(text + ", and holds an allocation" * has_allocation, migration.server,
                                is_owners_leftover=migration.kind != "evacuation"))
    return found


def stray_domains(stage: Stage) -> list[Damage]:
    nova = stage.watch.nova
    found = []
    for node in NODES:
        if machines.pid_of(stage.lab, node):
            domains = machines.run_on(stage.lab, node, "timeout", "20", "virsh", "list", "--all", "--uuid").split()
            found += [Damage(f"{nova.name_of(uuid)}: {node} has a leftover domain", uuid) for uuid in domains
                      if uuid not in nova.servers or nova.servers[uuid].host != node]
    return found


def blocklisted_hosts(lab: Lab) -> list[Damage]:
    """An entry for a single client, as Ceph adds when it breaks a lock, expires by itself."""
    osd_map = json.loads(machines.run_on(lab, STORAGE, "timeout", "20", "ceph", "osd", "dump", "--format=json"))
    return [Damage(f"{entry} is still blocklisted") for entry in osd_map["blocklist"] if entry.endswith(":0/0")]


def orphaned_allocations(stage: Stage, client: Client) -> list[Damage]:
    """Those of instances that existed when the episode began, and have been deleted since."""
    before = stage.watch.history[0]
    return [Damage(f"{before.name_of(uuid)}: it is deleted, but has an allocation", uuid)
            for uuid in before.servers.keys() - stage.watch.nova.servers.keys()
            if client.get("placement", f"/allocations/{uuid}")["allocations"]]


def has_escaped(lab: Lab, server: str, disruption: Disruption) -> bool:
    """Whether a live migration had taken the guest elsewhere before the fault, which Nova shows only seconds later."""
    acks = verify.read_acks(lab, server)
    before = [ack for ack in acks if ack.time < disruption.began]
    if not before or before[-1].node == disruption.machine:
        return False
    return (before[-1].node, before[-1].boot) == (acks[-1].node, acks[-1].boot) and is_writing(lab, server)


def has_survived(stage: Stage, server: str, disruption: Disruption) -> bool:
    """Whether the guest has kept running after a short fault, for which its host was not fenced."""
    was_switched_off = any((event.action, event.subject) == ("bmc-off", disruption.machine)
                           for event in verify.read_events(stage.lab) if event.time > disruption.began)
    if was_switched_off or was_on_fenced_host(stage, server):
        return False
    acks = [ack for ack in verify.read_acks(stage.lab, server) if ack.node == disruption.machine]
    boots_before = {ack.boot for ack in acks if ack.time < disruption.began}
    return any(ack.boot in boots_before and ack.time > disruption.ended + FRESH_SECONDS for ack in acks)


def has_lost_its_host(stage: Stage, server: str) -> bool:
    """Whether a fault of its host has stopped the guest."""
    faults = [disruption for disruption in stage.disruptions if disruption.kind in STOPPING_FAULTS
              if not has_escaped(stage.lab, server, disruption) and not has_survived(stage, server, disruption)]
    return any(fault.machine == state.servers[server].host and fault.overlaps(state.time - 3, state.time + 3)
               for fault in faults for state in stage.watch.history if server in state.servers)


def machines_involved(stage: Stage, server: str) -> set[str | None]:
    """The machines that may have had a part in a request for this instance."""
    hosts = hosts_of(stage, server)
    destinations = {migration.destination for migration in new_migrations(stage).values() if migration.server == server}
    return {CONTROL_PLANE, *stage.lab.ceph_hosts, *hosts, *destinations}


def openstack_evidence(stage: Stage, client: Client, damage: Damage) -> str | None:
    """Describes the owner's request that explains the damage.

    That takes a request that a fault has interrupted, and no later action of the decider on the instance, unless the
    damage is that request's own leftover. A guest that is down after its host's failure is never excused.
    """
    if damage.server is None or (damage.is_downtime and has_lost_its_host(stage, damage.server)):
        return None
    involved = machines_involved(stage, damage.server)
    requests = [request for request in stage.requests if request.server == damage.server and not request.is_refused]
    interrupted = [(request, disruption) for request in requests for disruption in stage.disruptions
                   if disruption.machine in involved and disruption.kind not in PRODUCT_SERVICES
                   and disruption.overlaps(request.time, request.time + REQUEST_SECONDS)]
    if not interrupted:
        return None
    request, disruption = interrupted[0]
    actions = [action for action in client.actions(damage.server)
               if product.seconds_of(action["start_time"]) > request.time - 1]
    decider = client.get("identity", "/users?name=decider")["users"][0]["id"]
    has_decider_acted = any(action["user_id"] == decider and action["action"] in MOVES_AND_STARTS for action in actions)
    if has_decider_acted and not damage.is_owners_leftover:
        return None
    recorded = ", ".join(f"{action['action']} ({action['message'] or 'no error'})" for action in reversed(actions))
    return (f"its {request.kind} met a fault of {disruption.machine} ({disruption.kind}), and Nova has since recorded "
            f"{recorded or 'no action'}")


def find_all(stage: Stage) -> list[Damage]:
    client = Client()
    found = host_damage(stage) + stray_domains(stage) + blocklisted_hosts(stage.lab)
    found += orphaned_allocations(stage, client) + migration_damage(stage, client)
    for server in client.servers():
        found += guest_damage(stage, client, server)
    return [replace(damage, evidence=openstack_evidence(stage, client, damage)) for damage in found]
