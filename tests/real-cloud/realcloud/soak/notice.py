"""Checks that no guest stays down unnoticed, by its writes, its owner's requests and what the webhook has received."""
import time
from dataclasses import dataclass

from .. import product, verify, webhook
from ..api import Client, Json
from .damage import FRESH_SECONDS, hosts_of
from .stage import Stage

UNNOTICED_SECONDS = 360
# A shorter run does not end an outage.
RUNNING_SECONDS = 30
# The events that tell a person that something is wrong. The opening of an incident only says that it is handled.
CALLS = {"needs_operator", "crash"}
# No decider can work while one of these is down. A standby replaces a leader within seconds.
DATABASES = {"mariadb", "galera"}


@dataclass(frozen=True)
class Period:
    start: float
    end: float

    def seconds_within(self, other: "Period") -> float:
        return max(min(self.end, other.end) - max(self.start, other.start), 0)


def runs(writes: list[float]) -> list[Period]:
    """The periods of steady writing that were long enough to end an outage."""
    periods: list[Period] = []
    for at in writes:
        if periods and at - periods[-1].end < FRESH_SECONDS:
            periods[-1] = Period(periods[-1].start, at)
        else:
            periods.append(Period(at, at))
    return [period for period in periods if period.end - period.start >= RUNNING_SECONDS]


def unwanted_periods(actions: list[Json], now: float) -> list[Period]:
    """When the owner wanted the guest off. `actions` is Nova's history, newest first, and ends with the creation."""
    runs_after = verify.RUNS_AFTER | {"delete": False}
    wishes = [(product.seconds_of(action["start_time"]), runs_after[action["action"]]) for action in reversed(actions)
              if action["user_id"] == actions[-1]["user_id"] and action["action"] in runs_after]
    ends = [at for at, _ in wishes[1:]] + [now]
    return [Period(at, end) for (at, should_run), end in zip(wishes, ends, strict=True) if not should_run]


def gaps(whole: Period, covered: list[Period]) -> list[Period]:
    """The parts of `whole` that none of the periods covers."""
    found = []
    start = whole.start
    for period in sorted(covered, key=lambda period: period.start):
        if period.start > start:
            found.append(Period(start, period.start))
        start = max(start, period.end)
    return [*found, Period(start, whole.end)]


def seconds_unnoticed(stage: Stage, server: str, outage: Period) -> float:
    """For how long a decider could have told a person about the guest or its host, and has not."""
    name = stage.watch.history[0].name_of(server)
    hosts = hosts_of(stage, server)
    calls = [delivery.time for delivery in webhook.read_deliveries(stage.lab)
             if delivery.kind in CALLS and delivery.time > outage.start
             and (delivery.host in hosts or name in delivery.message)]
    silence = Period(outage.start, min([outage.end, *calls]))
    excused = sum(silence.seconds_within(Period(disruption.began, disruption.ended))
                  for disruption in stage.disruptions if disruption.kind in DATABASES)
    return silence.end - silence.start - excused


def breaches(stage: Stage, client: Client) -> list[str]:
    episode = Period(stage.watch.began, time.time())
    before = stage.watch.history[0]
    found = []
    for server in before.servers:
        writes = [ack.time for ack in verify.read_acks(stage.lab, server)]
        for outage in gaps(episode, runs(writes) + unwanted_periods(client.actions(server), episode.end)):
            seconds = seconds_unnoticed(stage, server, outage)
            if seconds > UNNOTICED_SECONDS:
                found.append(f"{before.name_of(server)} was down from {outage.start - stage.timeline.origin:.1f} s, "
                             f"and nobody was told for {seconds:.0f} s")
    return found
