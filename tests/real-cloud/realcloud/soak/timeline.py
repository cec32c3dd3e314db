"""What happened during an episode, in the order of time."""
import threading
import time
from dataclasses import dataclass


@dataclass(frozen=True, order=True)
class Entry:
    time: float
    # Who acted or was observed: fault, owner, person, nova, incident, lab, webhook or journal.
    source: str
    text: str


class Timeline:
    """Shows each entry as it is added. Its clock reads 0 when the first host fails."""

    def __init__(self, origin: float) -> None:
        self.origin = origin
        self.entries: list[Entry] = []
        self.lock = threading.Lock()

    def format(self, entry: Entry) -> str:
        return f"{entry.time - self.origin:+7.1f} s  {entry.source:8} {entry.text}"

    def add(self, source: str, text: str, is_shown: bool = True) -> None:
        entry = Entry(time.time(), source, text)
        with self.lock:
            self.entries.append(entry)
            if is_shown:
                print(self.format(entry), flush=True)

    def text_with(self, further: list[Entry]) -> str:
        return "".join(f"{self.format(entry)}\n" for entry in sorted(self.entries + further))
