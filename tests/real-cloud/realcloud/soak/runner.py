"""Runs a series of episodes on one cloud, and keeps its progress in DIR/soak/progress.json."""
import json
import signal
import time
from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path

from .. import bringup, machines, product, verify
from ..api import TENANT, Client
from ..layout import NODES, Failed, Lab, wait_for, write
from . import episode, guests, plan
from .episode import Result
from .watch import read_nova

# The decider asks a person about a host or a guest that has failed this often within a day or an hour.
FAILURES_BEFORE_A_LIMIT = 2


@dataclass
class Progress:
    first_seed: int
    episodes: int
    results: list[Result]

    @property
    def remaining_seeds(self) -> range:
        return range(self.first_seed + len(self.results), self.first_seed + self.episodes)

    def save(self, lab: Lab) -> None:
        write(directory(lab) / "progress.json", json.dumps(asdict(self), indent=1) + "\n")

    @staticmethod
    def load(lab: Lab) -> "Progress":
        path = directory(lab) / "progress.json"
        if not path.exists():
            raise Failed("there is no soak to resume; start one with --seed")
        stored = json.loads(path.read_text())
        return Progress(stored["first_seed"], stored["episodes"], [Result(**result) for result in stored["results"]])


def directory(lab: Lab) -> Path:
    return lab.dir / "soak"


def show_plans(lab: Lab, progress: Progress) -> None:
    for seed in progress.remaining_seeds:
        print(f"seed {seed}:\n{plan.draw(seed, lab.converged.exists())}")


def is_at_a_limit(lab: Lab, failing_nodes: list[str]) -> bool:
    """Whether one of these nodes or of their guests has already failed twice since the product's last reset."""
    counts: Counter[str] = Counter()
    for event in verify.read_events(lab):
        if event.action == "reset-product":
            counts.clear()
        elif event.action in ("repair", "evacuate"):
            counts[event.subject] += 1
    present = guests.guests_by_node(lab)
    subjects = failing_nodes + [server for node in failing_nodes for server in present[node]]
    return any(counts[subject] >= FAILURES_BEFORE_A_LIMIT for subject in subjects)


def wait_for_hosts(lab: Lab) -> None:
    """An interrupted or failed episode may have left an incident."""
    def are_in_service() -> bool:
        for incident in product.query(lab, "incidents")["incidents"]:
            if not incident["closed_at"]:
                raise Failed(f"incident {incident['id']} is {incident['state']}; end it, or start a new lab")
        services = read_nova(lab).services
        return all(machines.pid_of(lab, node) and services[node].is_in_service for node in NODES)

    wait_for("all hosts to be in service", are_in_service, period=3)


def wait_for_scheduler(client: Client) -> None:
    """A service that was enabled before its first report keeps this trait until its next periodic task."""
    path = "/resource_providers?required=COMPUTE_STATUS_DISABLED"
    wait_for("Placement to offer all hosts", lambda: not client.get("placement", path)["resource_providers"], period=3)


def prepare(lab: Lab, client: Client, drawn: plan.Plan) -> list[guests.BoundRequest]:
    wait_for_hosts(lab)
    wait_for_scheduler(Client())
    if is_at_a_limit(lab, drawn.failing_nodes):
        print("  emptying the product's database, which stands for a quiet day", flush=True)
        bringup.reset_product(lab)
    requests = guests.prepare(lab, client, drawn)
    for node in drawn.failing_nodes:
        # These stay closed for a host whose guests are all stopped, and for the leader's own host.
        product.wait_for_gates(lab, node, ignored={"benefit", "self_check"})
    return requests


def describe(result: Result) -> str:
    verdict = "FAILED" if result.failures else "passed"
    lines = [f"seed {result.seed} {verdict}: {result.evacuations} evacuations, "
             f"judged {result.settle_seconds} s after the last repair"]
    lines += [f"  FAILED: {failure}" for failure in result.failures]
    lines += [f"  a person answered {command}" for command in result.commands]
    lines += [f"  {guest} was down until then" for guest in result.waited_for_a_person]
    lines += [f"  OpenStack's own damage: {text}" for text in result.openstack_damage]
    return "\n".join(lines)


def summarize(results: list[Result]) -> str:
    passed = sum(not result.failures for result in results)
    return (f"{passed} of {len(results)} episodes passed; {sum(bool(result.commands) for result in results)} needed a "
            f"command, in {sum(bool(result.waited_for_a_person) for result in results)} a guest was down until then, "
            f"and in {sum(bool(result.openstack_damage) for result in results)} OpenStack did damage by itself")


def run_next(lab: Lab, progress: Progress) -> Result:
    seed = progress.remaining_seeds[0]
    drawn = plan.draw(seed, lab.converged.exists())
    heading = f"episode {len(progress.results) + 1} of {progress.episodes}, seed {seed}, at {time.strftime('%T')}"
    print(f"{heading}:\n{drawn}", flush=True)
    client = Client(project=TENANT)
    outcome = episode.run(lab, drawn, prepare(lab, client, drawn))
    report = describe(outcome.result)
    path = directory(lab) / f"{seed}.txt"
    write(path, f"{report}\n\n{drawn}\n\n{outcome.timeline}")
    progress.results.append(outcome.result)
    progress.save(lab)
    if outcome.result.failures:
        # A test deletes the lab's directory, so its output must have the evidence.
        print(outcome.timeline)
    print(f"{report}\n  timeline: {path}", flush=True)
    # After a failure, the cloud stays as it is for the investigation.
    if not outcome.result.failures:
        guests.remove(lab, client, outcome.damaged_servers)
        guests.delete_unused(client)
    return outcome.result


def run(lab: Lab, progress: Progress) -> bool:
    """Stops at the first failure, and returns whether all episodes have passed."""
    if not lab.for_soak.exists():
        raise Failed("start the lab with `up --for-soak`")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    progress.save(lab)
    try:
        while progress.remaining_seeds and not run_next(lab, progress).failures:
            pass
    except KeyboardInterrupt:
        print("stopped, and all faults are repaired; `soak --resume` repeats this episode")
    print(summarize(progress.results))
    return not progress.remaining_seeds and not any(result.failures for result in progress.results)
