"""Draws an episode from its seed. Times are in seconds after the first host fails."""
import random
from dataclasses import dataclass

from ..layout import CONTROL_PLANE, NODES, STORAGE

# Each table maps a choice to its weight.
HOST_FAULTS = {"power-loss": 5, "power-cord": 5, "storage-cut": 3, "isolate": 2, "freeze": 2, "panic": 2, "hang": 1,
               "management-cut": 1, "daemons-hang": 1, "qemu-crash": 1}
# Within the grace period, during the evacuation, and after it.
REPAIR_SECONDS = {(3, 30): 1, (30, 90): 2, (90, 180): 3}
# Ceph needs six minutes to show that the guests of a hung host are gone.
HUNG_REPAIR_SECONDS = {(30, 180): 1, (420, 480): 1}
REQUESTS = ["reboot", "hard-reboot", "stop", "start", "delete", "rebuild", "snapshot", "attach", "detach", "back-up",
            "resize", "migrate", "live-migrate"]
# Just before the fault, before the fence, during the evacuation, and later.
REQUEST_SECONDS = {(-8, 0): 3, (0, 8): 2, (8, 70): 2, (70, 150): 2}

# Stand-ins for machines that are known only while the episode runs.
TARGET, LEADER = "the target", "the leader"
# Stands for a machine's cables instead of one of its services.
CABLES = "cables"
# Stand-ins for services whose names depend on whether the lab has OVN.
NETWORK_SERVER, NETWORK_AGENT = "the network server", "the network agent"
OPENSTACK = ["keystone", "placement", "glance", "neutron-api", NETWORK_SERVER, "nova-api", "nova-conductor",
             "nova-scheduler", "cinder-api", "cinder-volume"]
TARGET_SERVICES = ["nova-compute", "nova-compute", "libvirtd", NETWORK_AGENT, "agent"]
# What an outage follows: the first evacuation request, the first owner's request, or the first host's fault.
EVACUATION, REQUEST, FAULT = "an evacuation", "a request", "the fault"


@dataclass(frozen=True)
class HostFault:
    node: str
    kind: str
    loses_bmc: bool
    at: float
    seconds: float

    def __str__(self) -> str:
        bmc = " and bmc-loss" if self.loses_bmc else ""
        return f"{self.kind}{bmc} of {self.node} at {self.at:.0f} s for {self.seconds:.0f} s"


@dataclass(frozen=True)
class Request:
    kind: str
    # The node on which the guest is when the episode begins, and its position among that node's guests.
    node: str
    position: int
    at: float

    def __str__(self) -> str:
        return f"{self.kind} of guest {self.position} of {self.node} at {self.at:.0f} s"


@dataclass(frozen=True)
class Outage:
    """A fault elsewhere than on the failed hosts."""
    machine: str
    service: str
    # `kill`, `freeze` or, for the cables, `cut`.
    action: str
    follows: str
    delay: float
    seconds: float

    def __str__(self) -> str:
        return (f"{self.action} {self.service} of {self.machine} {self.delay:.1f} s after {self.follows} "
                f"for {self.seconds:.0f} s")


@dataclass(frozen=True)
class Plan:
    seed: int
    faults: list[HostFault]
    requests: list[Request]
    outages: list[Outage]

    @property
    def failing_nodes(self) -> list[str]:
        return [fault.node for fault in self.faults]

    def __str__(self) -> str:
        return "\n".join(f"  {part}" for part in [*self.faults, *self.requests, *self.outages])


def draw_name(dice: random.Random, weights: dict[str, int]) -> str:
    return dice.choices(list(weights), list(weights.values()))[0]


def draw_seconds(dice: random.Random, weights: dict[tuple[int, int], int]) -> float:
    return dice.uniform(*dice.choices(list(weights), list(weights.values()))[0])


def draw_fault(dice: random.Random, node: str, at: float) -> HostFault:
    kind = draw_name(dice, HOST_FAULTS)
    # `power-cord` includes the BMC, and `panic` needs it.
    loses_bmc = dice.random() < 0.15 and kind not in ("power-cord", "panic")
    seconds = draw_seconds(dice, HUNG_REPAIR_SECONDS if kind == "hang" else REPAIR_SECONDS)
    return HostFault(node, kind, loses_bmc, at, seconds)


def draw_request(dice: random.Random, failing_nodes: list[str]) -> Request:
    node = dice.choice(failing_nodes if dice.random() < 0.8 else NODES)
    return Request(dice.choice(REQUESTS), node, dice.randrange(2), draw_seconds(dice, REQUEST_SECONDS))


def outage_subjects(spared_node: str, is_converged: bool) -> dict[str, list[tuple[str, str]]]:
    """The machines and services in each group. On converged nodes, cutting a node off would be a host's fault."""
    subjects = {
        "openstack": [(CONTROL_PLANE, service) for service in OPENSTACK],
        "broker": [(spared_node if is_converged else CONTROL_PLANE, "rabbitmq")],
        "database": [(CONTROL_PLANE, "mariadb")],
        "target": [(TARGET, service) for service in TARGET_SERVICES],
        "decider": [(LEADER, "decider")]}
    if is_converged:
        subjects["database"].append((spared_node, "galera"))
        subjects["ceph"] = [(spared_node, "ceph-mon"), (spared_node, "ceph-osd")]
    else:
        subjects["target"].append((TARGET, CABLES))
        subjects["decider"].append((LEADER, CABLES))
        subjects["ceph"] = [(STORAGE, "ceph-mon"), (STORAGE, "ceph-osd"), (STORAGE, CABLES)]
    return subjects


def draw_outage(dice: random.Random, spared_node: str, is_converged: bool) -> Outage:
    group = draw_name(dice, {"openstack": 6, "target": 4, "broker": 2, "database": 2, "ceph": 2, "decider": 2})
    machine, service = dice.choice(outage_subjects(spared_node, is_converged)[group])
    action = dice.choice(["kill", "kill", "freeze"])
    if service == CABLES:
        action = "cut"
    elif (machine, service) == (STORAGE, "ceph-osd"):
        # That OSD keeps its data in memory.
        action = "freeze"
    follows = draw_name(dice, {EVACUATION: 3, REQUEST: 1, FAULT: 1})
    # Mostly within the first seconds, while the request passes through the control plane.
    delay = dice.uniform(0, 60) if follows == FAULT else 12 * dice.random() ** 2
    return Outage(machine, service, action, follows, delay, dice.uniform(3, 70))


def draw(seed: int, is_converged: bool) -> Plan:
    dice = random.Random(seed)
    first, second, spared = dice.sample(NODES, 3)
    faults = [draw_fault(dice, first, 0)]
    if dice.random() < 0.25:
        faults.append(draw_fault(dice, second, draw_seconds(dice, {(0, 3): 1, (3, 90): 2})))
    failing_nodes = [fault.node for fault in faults]
    requests = [draw_request(dice, failing_nodes) for _ in range(dice.randint(1, 3))]
    outages = [draw_outage(dice, spared, is_converged) for _ in range(dice.choice([0, 1, 1, 2]))]
    # Two outages of one service would end each other.
    distinct_outages = {(outage.machine, outage.service): outage for outage in outages}
    return Plan(seed, faults, sorted(requests, key=lambda request: request.at), list(distinct_outages.values()))
