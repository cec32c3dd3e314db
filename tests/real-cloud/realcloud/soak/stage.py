"""What the threads of an episode share: its clock, and the record of what they have done."""
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from ..layout import Lab
from .timeline import Timeline
from .watch import Watch


@dataclass
class Disruption:
    """A fault that was applied. Its kind is that of a host's fault, or the service of an outage."""
    machine: str
    kind: str
    began: float = field(default_factory=time.time)
    ended: float = math.inf

    def overlaps(self, start: float, end: float) -> bool:
        return self.began <= end and start <= self.ended


@dataclass
class SentRequest:
    server: str
    kind: str
    time: float = field(default_factory=time.time)
    # Why OpenStack may have done only part of the request. A refusal is no such case.
    error: str | None = None
    is_refused: bool = False


@dataclass(frozen=True)
class Intervention:
    """A command that an incident has asked a person to run."""
    time: float
    host: str
    need: str
    command: str
    guests_down: list[str]


@dataclass
class Stage:
    lab: Lab
    timeline: Timeline
    watch: Watch
    disruptions: list[Disruption] = field(default_factory=list)
    requests: list[SentRequest] = field(default_factory=list)
    interventions: list[Intervention] = field(default_factory=list)
    # Set when the episode ends or is interrupted. Each thread then ends its fault.
    is_over: threading.Event = field(default_factory=threading.Event)

    def wait(self, seconds: float) -> bool:
        """Returns whether the episode still runs."""
        return not self.is_over.wait(max(seconds, 0))

    def wait_until(self, episode_time: float) -> bool:
        return self.wait(self.timeline.origin + episode_time - time.time())

    def repeat(self, seconds: float, action: Callable[[], None]) -> None:
        while self.wait(seconds):
            action()
