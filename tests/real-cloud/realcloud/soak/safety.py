"""Checks the promises that no later repair can restore. Only the claims come from the product."""
import math

from .. import journals, product, verify
from ..api import Client, Json
from ..layout import NODES, STORAGE
from . import notice
from .damage import STOPPING_FAULTS
from .stage import Disruption, Stage
from .watch import Claim, NovaState

# After a repair, an `off` may already be on its way, and the host's agent has yet to report.
REPAIR_MARGIN_SECONDS = 15
# A guest that is called recovered must have written and answered within this time around the claim.
CLAIM_MARGIN_SECONDS = 10
# A request may take a guest down for this long.
REQUEST_MARGIN_SECONDS = 60


def since_last_rebuild(client: Client, server: Json, acks: list[verify.Ack]) -> list[verify.Ack]:
    """The writes of the boots that began after the owner last asked for a fresh root disk."""
    actions = client.actions(server["id"])
    rebuilds = [product.seconds_of(action["start_time"]) for action in actions if action["action"] == "rebuild"]
    earlier_boots = {ack.boot for ack in acks if ack.time - ack.uptime < max(rebuilds, default=0)}
    return [ack for ack in acks if ack.boot not in earlier_boots]


def write_breaches(stage: Stage, client: Client) -> list[str]:
    """A deleted instance has no disks left, so only its consoles can show a second writer."""
    servers = {server["id"]: server for server in client.servers()}
    before = stage.watch.history[0]
    breaches = []
    for uuid in before.servers:
        # In this order, every acknowledgement is older than the reading of the disk.
        acks = verify.read_acks(stage.lab, uuid)
        problems = verify.double_writes(verify.group_by_boot(acks), {})
        if uuid in servers and not is_being_deleted(stage, uuid):
            disks = journals.read_all(stage.lab, client, servers[uuid])
            problems += verify.judge_disks(since_last_rebuild(client, servers[uuid], acks), disks).problems
        breaches += [f"{before.name_of(uuid)}: {problem}" for problem in dict.fromkeys(problems)]
    return breaches


def is_being_deleted(stage: Stage, server: str) -> bool:
    return any(state.servers[server].task == "deleting" for state in stage.watch.history if server in state.servers)


def state_before(history: list[NovaState], time: float) -> NovaState:
    return next((state for state in reversed(history) if state.time < time), history[0])


def may_be_powered_off(node: str, time: float, disruptions: list[Disruption], history: list[NovaState]) -> bool:
    """Whether the node has a fault that stops its guests, or is still fenced after one."""
    has_failed = any(disruption.machine == node and disruption.overlaps(time - REPAIR_MARGIN_SECONDS, time)
                     for disruption in disruptions
                     if disruption.kind in STOPPING_FAULTS - {"qemu-crash"})
    return has_failed or state_before(history, time).services[node].is_forced_down


def power_breaches(stage: Stage) -> list[str]:
    breaches = []
    is_off: dict[str, bool] = {}
    for event in verify.read_events(stage.lab):
        if event.time < stage.watch.began or event.subject not in NODES:
            continue
        if event.action in ("power-on", "bmc-on"):
            is_off[event.subject] = False
        elif event.action == "bmc-off" and not is_off.get(event.subject):
            is_off[event.subject] = True
            is_approved = any(done.host == event.subject and done.time < event.time for done in stage.interventions)
            if not is_approved and not may_be_powered_off(event.subject, event.time, stage.disruptions,
                                                          stage.watch.history):
                breaches.append(f"{event.subject} was healthy, and got `off` at "
                                f"{event.time - stage.timeline.origin:.1f} s")
    return breaches


def is_host_claim_true(stage: Stage, claim: Claim) -> bool:
    around = [state for state in stage.watch.history if abs(state.time - claim.time) < CLAIM_MARGIN_SECONDS]
    # Without a reading, the database was down.
    return not around or any(state.services[claim.subject].is_in_service for state in around)


def is_guest_claim_true(stage: Stage, client: Client, claim: Claim, servers: dict[str, Json]) -> bool:
    """The QEMU that ran at the time of the claim must write and answer pings.

    It may do so only later, because an emulated guest on a busy machine takes over a minute to boot.
    """
    state = state_before(stage.watch.history, claim.time).servers.get(claim.subject)
    # Whether a stopped guest should run is judged at the end.
    if claim.subject not in servers or state is None or state.state == "stopped":
        return True
    acks = verify.read_acks(stage.lab, claim.subject)
    write = next((ack for ack in acks if ack.time > claim.time - CLAIM_MARGIN_SECONDS), None)
    judged_at = max(claim.time, write.time) if write else math.inf
    was_used = any(request.server == claim.subject and claim.time - REQUEST_MARGIN_SECONDS < request.time < judged_at
                   for request in stage.requests)
    # The product cannot know of a fault that has only just begun.
    has_failed_again = any(claim.time - 2 * CLAIM_MARGIN_SECONDS < disruption.began < judged_at
                           for disruption in stage.disruptions if disruption.machine in (state.host, STORAGE))
    if was_used or has_failed_again:
        return True
    server = servers[claim.subject]
    if write is None or any(start > claim.time for start in verify.qemu_start(stage.lab, server, write)):
        return False
    answers = verify.answers_of(stage.lab, client, server) or []
    return any(abs(answer - judged_at) < CLAIM_MARGIN_SECONDS for answer in answers)


def claim_breaches(stage: Stage, client: Client) -> list[str]:
    servers = {server["id"]: server for server in client.servers()}

    def is_true(claim: Claim) -> bool:
        if claim.subject in NODES:
            return is_host_claim_true(stage, claim)
        return is_guest_claim_true(stage, client, claim, servers)

    return [f"incident {claim.incident} called {stage.watch.history[0].name_of(claim.subject)} recovered at "
            f"{claim.time - stage.timeline.origin:.1f} s, but it was not"
            for claim in sorted(stage.watch.claims, key=lambda claim: claim.time) if not is_true(claim)]


def find_all(stage: Stage) -> list[str]:
    client = Client()
    return (write_breaches(stage, client) + power_breaches(stage) + notice.breaches(stage, client)
            + claim_breaches(stage, client))
