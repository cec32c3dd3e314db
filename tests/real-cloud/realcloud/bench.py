"""Times failovers, from the fault until the guests write and answer pings. The product supplies only two steps."""
import contextlib
import re
import statistics
import time
from pathlib import Path

from . import bringup, broker, configure, faults, instances, machines, masakari, services, verify
from .api import HOST, TENANT, Client, Json
from .layout import CONTROLLERS, NODES, STORAGE, Failed, Lab, wait_for
from .product import query, seconds_of, wait_for_gates

STEPS = ["verdict", "fenced", "request", "QEMU", "kernel", "first write", "first answer", "last guest"]
FEATURES = frozenset({"port", "boot-volume"})
# Nova's services report at this interval, so the faults are spread over it.
REPORT_SECONDS = 10


def compute_service(client: Client, node: str) -> Json:
    return dict(client.get("compute", f"/os-services?host={node}&binary=nova-compute")["services"][0])


def set_status(client: Client, node: str, status: str) -> None:
    client.request("PUT", "compute", f"/os-services/{compute_service(client, node)['id']}", {"status": status})


def warm_up(node: str) -> None:
    """Starts and deletes an instance. A node's first one takes seconds longer, while Nova starts its helpers."""
    client = Client(project=TENANT)

    def has_booted() -> bool:
        server = instances.create(client, instances.Wish("warm-up", node, FEATURES))
        try:
            instances.wait_for_build(client, server)
        finally:
            client.request("DELETE", "compute", f"/servers/{server}")
            wait_for("the instance to go", lambda: server not in [it["id"] for it in client.servers()])
        return True

    # Placement may learn up to a minute late that the node is enabled.
    wait_for(f"an instance on {node}", has_booted, period=5)


def return_node(lab: Lab, node: str) -> None:
    """Returns the node to service without the decider, which would first watch the guests for 30 s."""
    for controller in CONTROLLERS:
        services.stop(lab, controller, "decider")
    client = Client()
    wait_for("Nova's tasks", lambda: not any(it["OS-EXT-STS:task_state"] for it in client.servers()))
    machines.power_off(lab, node)
    machines.run_on(lab, STORAGE, "ceph", "osd", "blocklist", "clear")
    faults.repair(lab, node)
    machines.power_on(lab, node)
    wait_for(f"{node} to clean up", lambda: not client.get("compute", "/os-migrations?status=done")["migrations"])
    path = f"/os-services/{compute_service(client, node)['id']}"
    client.request("PUT", "compute", path, {"forced_down": False})
    wait_for(f"the service of {node}", lambda: compute_service(client, node)["state"] == "up")
    # The first request races with the decider's, which has waited in the node's queue.
    for _ in range(2):
        set_status(client, node, "enabled")
    warm_up(node)


def evacuate(node: str, servers: list[Json]) -> None:
    """The least that any tool must do, without detection or a fence."""
    client = Client()
    client.request("PUT", "compute", f"/os-services/{compute_service(client, node)['id']}", {"forced_down": True})
    for server in servers:
        client.request("POST", "compute", f"/servers/{server['id']}/action", {"evacuate": {}})


def wait_for_phase(node: str, phase: float) -> None:
    """Waits until this share of the node's report interval has passed, and at least half an interval."""
    reported_at = seconds_of(compute_service(Client(), node)["updated_at"])
    least = REPORT_SECONDS / 2
    time.sleep(least + (reported_at + phase * REPORT_SECONDS - time.time() - least) % REPORT_SECONDS)


def fail_over(lab: Lab, fault: str, servers: list[Json], tool: str) -> dict[str, float]:
    """Breaks the instances' node, and returns the seconds until each step of the first guest to write."""
    node = servers[0][HOST]
    boots = {it["id"]: verify.read_acks(lab, it["id"])[-1].boot for it in servers}
    began = time.time()
    lab.record(fault, node)
    faults.FAULTS[fault](lab, node)
    if tool == "masakari":
        masakari.notify(node)
    elif tool == "script":
        evacuate(node, servers)
    firsts: dict[str, verify.Ack] = {}

    def read_first_writes() -> bool:
        before = len(firsts)
        for server in boots.keys() - firsts.keys():
            if new := [it for it in verify.read_acks(lab, server) if it.time > began and it.boot != boots[server]]:
                firsts[server] = new[0]
        return len(firsts) > before

    # On two cores, 30 guests take longer than one wait may last.
    while len(firsts) < len(boots):
        wait_for("another guest to write", read_first_writes, period=2 + len(servers) / 5)
    server = min(servers, key=lambda it: firsts[it["id"]].time)
    first = firsts[server["id"]]
    client = Client()

    def new_answers() -> list[float]:
        return [at for at in verify.answers_of(lab, client, server) or [] if at > first.time - first.uptime]

    wait_for("the guest to answer a ping", new_answers, period=2)
    times = {"request": min(it.time for it in verify.read_events(lab) if it.action == "evacuate" and it.time > began),
             "QEMU": verify.qemu_start(lab, server, first)[0], "kernel": first.time - first.uptime,
             "first write": first.time, "first answer": new_answers()[0]}
    if len(servers) > 1:
        times["last guest"] = max(it.time for it in firsts.values())
    if tool == "product":
        incident = query(lab, "incidents", "1")["incident"]
        times |= {"verdict": seconds_of(incident["opened_at"]), "fenced": seconds_of(incident["fenced_at"])}
    return {step: at - began for step, at in times.items()}


def show(label: str, times: dict[str, float], programs: Path | None) -> None:
    cells = (f"{times[step]:12.1f}" if step in times else " " * 12 for step in STEPS)
    print(f"{label:24}", *cells, programs or "", flush=True)


def make_room(client: Client, count: int) -> None:
    """Lifts the default limit of eight guests on two cores."""
    for provider in client.get("placement", "/resource_providers")["resource_providers"]:
        path = f"/resource_providers/{provider['uuid']}/inventories/VCPU"
        inventory = client.get("placement", path)
        if inventory["allocation_ratio"] < count:
            client.request("PUT", "placement", path, inventory | {"allocation_ratio": count})


def gather_guests(lab: Lab, count: int) -> list[Json]:
    """Returns `count` instances on one node. Those of the last run are reused if they are on one."""
    client = Client()
    make_room(client, count)
    servers = [it for it in client.servers() if it[HOST]]
    if len(servers) > count or len({it[HOST] for it in servers}) != 1:
        servers = []
    for server in {it["id"] for it in client.servers()} - {it["id"] for it in servers}:
        client.request("DELETE", "compute", f"/servers/{server}")
    wait_for("the old instances to go", lambda: len(client.servers()) == len(servers), period=2)
    for other in [] if servers else NODES[1:]:
        warm_up(other)
    node = servers[0][HOST] if servers else NODES[0]
    instances.boot(lab, [instances.Wish(f"guest-{number:02}", node, FEATURES) for number in range(len(servers), count)])
    return client.servers()


def set_parallelism(lab: Lab, evacuations: int) -> None:
    for controller in CONTROLLERS:
        path = lab.root(controller) / "etc/ceilometer/ceilometer_ha.conf"
        text = re.sub(r"parallel_evacuations = \d+\n", "", path.read_text())
        path.write_text(text.replace("[decider]\n", f"[decider]\nparallel_evacuations = {evacuations}\n", 1))


def measure(lab: Lab, fault: str, guests: int, tool: str, programs: Path | None, phase: float) -> dict[str, float]:
    """Times one failover, checks the disks and returns the node to service."""
    servers = gather_guests(lab, guests)
    node = servers[0][HOST]
    if programs:
        configure.install_product(lab, programs)
        broker.renew_login(lab)
    # The gates would close after earlier fences.
    bringup.reset_product(lab, with_deciders=tool == "product")
    if tool == "product":
        wait_for_gates(lab, node)
    wait_for_phase(node, phase)
    times = fail_over(lab, fault, servers, tool)
    with (lab.run / "verify.log").open("w") as log, contextlib.redirect_stdout(log):
        if not verify.verify(lab, []):
            raise Failed(f"a guest failed its verification; see {log.name}")
    return_node(lab, node)
    if tool == "masakari":
        masakari.end_maintenance(node)
    return times


def run(lab: Lab, kinds: list[str], runs: int, guests: int, tool: str, parallel: int | None,
        builds: list[Path]) -> None:
    if lab.converged.exists():
        raise Failed("the benchmark needs a lab that is not converged")
    if tool == "masakari":
        masakari.start(lab)
    if parallel:
        set_parallelism(lab, parallel)
    print(f"{'seconds after the fault':24}", *(f"{step:>12}" for step in STEPS))
    for fault in kinds:
        results: dict[Path | None, list[dict[str, float]]] = {it: [] for it in builds} or {None: []}
        for number in range(runs):
            for programs, times in results.items():
                times.append(measure(lab, fault, guests, tool, programs, (number + 0.5) / runs))
                show(f"{fault} {number + 1}", times[-1], programs)
        for programs, times in results.items():
            medians = {step: statistics.median(it[step] for it in times) for step in times[0]}
            show(f"{fault}, median", medians, programs)
    print("No write was lost, no disk had two writers, and every guest answered pings.")
