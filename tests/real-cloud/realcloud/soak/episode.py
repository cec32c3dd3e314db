"""Runs one episode: applies its plan, waits for the cloud to settle, and judges the outcome."""
import contextlib
import time
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from .. import product, verify, webhook
from ..api import TENANT, Client
from ..layout import Failed, Lab
from . import damage, disrupt, guests, owners, person, plan, safety
from .stage import Stage
from .timeline import Entry, Timeline
from .watch import Watch, read_crash_notices

# The first host fails this long after the episode begins, so that requests can precede it.
LEAD_SECONDS = 10
# Everything must be in order this long after the last repair.
LIMIT_SECONDS = 600
# The decider may take this long to open an incident for a short fault.
QUIET_SECONDS = 20
# If only OpenStack's own damage remains for this long, the episode ends before its limit. A soft reboot is no
# damage, although it takes Nova's `wait_soft_reboot_seconds` of 120 s and a boot if the guest ignores it.
OPENSTACK_PATIENCE_SECONDS = 180


@dataclass(frozen=True)
class Result:
    seed: int
    failures: list[str]
    # What OpenStack has damaged without the product, with the evidence.
    openstack_damage: list[str]
    commands: list[str]
    # The guests that were down when a person ran a command.
    waited_for_a_person: list[str]
    evacuations: int
    # From the last repair until everything was in order.
    settle_seconds: int


@dataclass(frozen=True)
class Outcome:
    result: Result
    timeline: str
    # The instances that OpenStack has damaged. They must go, or later episodes would report them again.
    damaged_servers: set[str]


def settle(stage: Stage, repaired_at: float) -> list[damage.Damage]:
    """Returns the damage that remains at the limit, or earlier if the product has nothing left to do."""
    only_openstack_since = None
    shown: set[str] = set()
    stage.wait(QUIET_SECONDS)
    while True:
        is_last_check = time.time() > repaired_at + LIMIT_SECONDS
        try:
            person.attend(stage, repaired_at)
            # The full check keeps the cloud busy for seconds, so it waits for the hosts.
            has_hosts = not damage.host_damage(stage)
            if has_hosts:
                person.repeat_deletes(stage)
                person.attend_crashes(stage, repaired_at)
            found = damage.find_all(stage) if has_hosts or is_last_check else damage.host_damage(stage)
        except (Failed, OSError) as failure:
            has_hosts = False
            found = [damage.Damage(f"the cloud cannot be checked: {failure}")]
        if not found or is_last_check:
            return found
        if has_hosts:
            for text in sorted({item.text for item in found} - shown):
                stage.timeline.add("judge", f"waiting, because {text}")
                shown.add(text)
        if all(item.evidence for item in found):
            only_openstack_since = only_openstack_since or time.time()
            if time.time() > only_openstack_since + OPENSTACK_PATIENCE_SECONDS:
                return found
        else:
            only_openstack_since = None
        stage.wait(20 if has_hosts else 3)


def further_entries(stage: Stage) -> list[Entry]:
    """The lab's record of power, evacuation requests and notifications, and the product's journal."""
    before = stage.watch.history[0]
    entries = [Entry(event.time, "lab", f"{event.action} {before.name_of(event.subject)} (load {event.load})")
               for event in verify.read_events(stage.lab)
               if event.time > stage.watch.began and event.action in ("evacuate", "bmc-on", "bmc-off")]
    entries += [Entry(delivery.time, "webhook", f"{delivery.kind} {delivery.host}: {delivery.message}")
                for delivery in webhook.read_deliveries(stage.lab) if delivery.time > stage.watch.began]
    for uuid, server in before.servers.items():
        for boot in verify.group_by_boot(verify.read_acks(stage.lab, uuid)):
            ends = {"first": boot[0], "last": boot[-1]}
            entries += [Entry(ack.time, "guest", f"{end} write of {server.name} on {ack.node}")
                        for end, ack in ends.items() if stage.watch.began < ack.time < time.time() - 5]
    for number in stage.watch.incidents:
        journal = product.query(stage.lab, "incidents", str(number)).get("timeline", [])
        entries += [Entry(product.seconds_of(entry["at"]), "journal", f"{number} {entry['kind']}: {entry['message']}")
                    for entry in journal]
    with contextlib.suppress(Failed):
        notices = read_crash_notices(stage.lab, stage.watch.began)
        entries += [Entry(notice.time, "journal", f"crash: {notice.message}") for notice in notices]
    return entries


def play(stage: Stage, episode: plan.Plan, requests: list[guests.BoundRequest]) -> tuple[list[damage.Damage], float]:
    """Returns the remaining damage, and the seconds since the last repair. Ends every fault, even if interrupted."""
    client = Client(project=TENANT)
    with ThreadPoolExecutor(max_workers=16) as threads:
        try:
            pollers = [threads.submit(stage.repeat, 2, stage.watch.poll_nova),
                       threads.submit(stage.repeat, 3, stage.watch.poll_product),
                       threads.submit(stage.repeat, 15, partial(owners.confirm_resizes, stage, client))]
            actors: list[Future[None]] = [threads.submit(disrupt.break_host, stage, fault) for fault in episode.faults]
            actors += [threads.submit(disrupt.cause_outage, stage, outage, episode.failing_nodes)
                       for outage in episode.outages]
            actors += [threads.submit(owners.send, stage, client, bound.request, bound.server, bound.volume)
                       for bound in requests]
            for actor in actors:
                actor.result()
            repaired_at = max(disruption.ended for disruption in stage.disruptions)
            remaining = settle(stage, repaired_at)
        finally:
            stage.is_over.set()
    # A poller that has crashed has left the oracles blind.
    for poller in pollers:
        poller.result()
    return remaining, time.time() - repaired_at


def run(lab: Lab, episode: plan.Plan, requests: list[guests.BoundRequest]) -> Outcome:
    timeline = Timeline(time.time() + LEAD_SECONDS)
    stage = Stage(lab, timeline, Watch(lab, timeline))
    for server in stage.watch.nova.servers.items():
        timeline.add("nova", f"{server[1]} ({server[0]})", is_shown=False)
    remaining, settle_seconds = play(stage, episode, requests)
    failures = [item.text for item in remaining if not item.evidence]
    try:
        failures += safety.find_all(stage)
    except (Failed, OSError) as failure:
        failures.append(f"the guests' disks cannot be checked: {failure}")
    entries = further_entries(stage)
    result = Result(
        seed=episode.seed,
        failures=failures,
        openstack_damage=[f"{item.text}; {item.evidence}" for item in remaining if item.evidence],
        commands=sorted({f"{done.need}: {done.command}" for done in stage.interventions}),
        waited_for_a_person=sorted({guest for done in stage.interventions for guest in done.guests_down}),
        evacuations=sum(event.action == "evacuate" and event.time > stage.watch.began
                        for event in verify.read_events(lab)),
        settle_seconds=round(settle_seconds))
    damaged = {item.server for item in remaining if item.server}
    return Outcome(result, timeline.text_with(entries), damaged)
