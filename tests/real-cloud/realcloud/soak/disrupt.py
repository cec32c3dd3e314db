"""Applies an episode's faults, and ends them."""
import contextlib
import time
from collections.abc import Iterator

from .. import faults, machines, services, verify
from ..layout import NODES, Failed, Lab, networks_of
from . import plan
from .stage import Disruption, Stage

POWER_FAULTS = {"power-loss", "power-cord"}
# A power cycle does not plug these cables in again.
PULLED_CABLES = {"storage-cut": ["storage"], "management-cut": ["mgmt"], "isolate": networks_of(NODES[0])}
# An outage that follows an evacuation or a request begins at this time of the episode if none is sent.
LATEST_TRIGGER_SECONDS = 90


@contextlib.contextmanager
def recorded(stage: Stage, machine: str, kind: str, description: str) -> Iterator[None]:
    disruption = Disruption(machine, kind)
    stage.disruptions.append(disruption)
    stage.timeline.add("fault", description)
    try:
        yield
    finally:
        disruption.ended = time.time()
        stage.timeline.add("repair", description)


def break_host(stage: Stage, fault: plan.HostFault) -> None:
    if not stage.wait_until(fault.at):
        return
    lab = stage.lab
    kinds = ["bmc-loss"] * fault.loses_bmc + [fault.kind]
    with recorded(stage, fault.node, fault.kind, f"{' and '.join(kinds)} of {fault.node}"):
        machines.keep_unplugged(lab, fault.node, PULLED_CABLES.get(fault.kind, []))
        for kind in kinds:
            lab.record(kind, fault.node)
            try:
                faults.FAULTS[kind](lab, fault.node)
            except Failed as failure:
                # For example, a node may have no guest left to crash.
                stage.timeline.add("fault", f"{kind} had no effect: {failure}")
        stage.wait(fault.seconds)
        repair_host(lab, fault.node)
        # Any other host is off only if the decider has switched it off, and must then switch it on again.
        if fault.kind in POWER_FAULTS:
            lab.record("power-on", fault.node)
            machines.power_on(lab, fault.node)


def repair_host(lab: Lab, node: str) -> None:
    lab.record("repair", node)
    machines.keep_unplugged(lab, node, [])
    try:
        faults.repair(lab, node)
    except Failed:
        # The decider may have switched it off meanwhile.
        if machines.pid_of(lab, node):
            raise


def is_triggered(stage: Stage, follows: str) -> bool:
    episode_time = time.time() - stage.timeline.origin
    if follows == plan.FAULT:
        return episode_time >= 0
    if episode_time > LATEST_TRIGGER_SECONDS:
        return True
    if follows == plan.REQUEST:
        return bool(stage.requests)
    return any(event.action == "evacuate" and event.time > stage.watch.began for event in verify.read_events(stage.lab))


def find_target(stage: Stage, failing_nodes: list[str]) -> str:
    """The destination of the latest migration, unless it is one of the episode's failing hosts."""
    stage.watch.poll_nova()
    spared = [node for node in NODES if node not in failing_nodes]
    destinations = [migration.destination for migration in stage.watch.nova.migrations.values()]
    return next((node for node in reversed(destinations) if node in spared), spared[0])


def cause_outage(stage: Stage, outage: plan.Outage, failing_nodes: list[str]) -> None:
    while not is_triggered(stage, outage.follows):
        if not stage.wait(0.1):
            return
    if not stage.wait(outage.delay):
        return
    machine = outage.machine
    if machine == plan.TARGET:
        machine = find_target(stage, failing_nodes)
    elif machine == plan.LEADER:
        machine = stage.watch.leader or stage.lab.controllers[0]
    network_services = {plan.NETWORK_AGENT: services.network_agent(stage.lab),
                        plan.NETWORK_SERVER: services.network_server(stage.lab)}
    service = network_services.get(outage.service, outage.service)
    effect = {"cut": cut_off, "kill": killed, "freeze": frozen}[outage.action]
    with recorded(stage, machine, service, f"{outage.action} {service} of {machine}"), \
            effect(stage.lab, machine, service):
        stage.wait(outage.seconds)


def signal_if_running(lab: Lab, machine: str, service: str, signal: str) -> None:
    """On converged nodes, the leader's machine may be off."""
    with contextlib.suppress(Failed):
        services.send_signal(lab, machine, service, signal)


@contextlib.contextmanager
def cut_off(lab: Lab, machine: str, _service: str) -> Iterator[None]:
    """A node keeps its storage and its tenants' network, so that its guests are healthy."""
    networks = ["mgmt"] if machine in NODES else networks_of(machine)
    machines.set_links(machine, networks, "down")
    yield
    if machines.pid_of(lab, machine):
        machines.set_links(machine, networks, "up")


@contextlib.contextmanager
def killed(lab: Lab, machine: str, service: str) -> Iterator[None]:
    signal_if_running(lab, machine, service, "KILL")
    services.disable(lab, machine, service)
    yield
    services.start(lab, machine, service)


@contextlib.contextmanager
def frozen(lab: Lab, machine: str, service: str) -> Iterator[None]:
    signal_if_running(lab, machine, service, "STOP")
    yield
    signal_if_running(lab, machine, service, "CONT")
