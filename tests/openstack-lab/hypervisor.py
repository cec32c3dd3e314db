"""Nova's fake hypervisor, with guests that survive a restart as libvirt's domains do.

They are stored in STATE_PATH/guests.json as {UUID: {"name": ..., "running": ...}}. Tests read that file to see what
runs where, and edit it while the service is down to simulate a power loss.

If the lab's directory has a file spawn.json with {"seconds": S, "slots": N}, each start of a guest takes S seconds, and
the whole cloud works on N at once.
"""
import fcntl
import json
import threading
import time
from pathlib import Path
from typing import Any

from nova.compute import power_state
from nova.virt import fake


def delay_spawn(lab: Path) -> None:
    if not (lab / "spawn.json").exists():
        return
    limits = json.loads((lab / "spawn.json").read_text())
    # Only the holder of the queue's lock looks for a free slot.
    with open(lab / "spawn-queue", "w") as queue:
        fcntl.flock(queue, fcntl.LOCK_EX)
        while True:
            for number in range(limits["slots"]):
                with open(lab / f"spawn-slot-{number}", "w") as slot:
                    try:
                        fcntl.flock(slot, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    except BlockingIOError:
                        continue
                    queue.close()
                    time.sleep(limits["seconds"])
                    return
            time.sleep(0.02)


class PersistentDriver(fake.FakeDriverWithoutFakeNodes):
    def init_host(self, host: str) -> None:
        super().init_host(host)
        self.file = Path(fake.CONF.state_path) / "guests.json"
        self.saving = threading.Lock()
        guests = json.loads(self.file.read_text()) if self.file.exists() else {}
        for uuid, guest in guests.items():
            state = power_state.RUNNING if guest["running"] else power_state.SHUTDOWN
            self.instances[uuid] = fake.FakeInstance(guest["name"], state, uuid)
        self.save()

    def save(self) -> None:
        with self.saving:
            guests = {guest.uuid: {"name": guest.name, "running": guest.state == power_state.RUNNING}
                      for guest in list(self.instances.values())}
            draft = self.file.with_suffix(".new")
            draft.write_text(json.dumps(guests))
            draft.replace(self.file)

    def spawn(self, *arguments: Any, **options: Any) -> None:
        delay_spawn(self.file.parents[2])
        super().spawn(*arguments, **options)
        self.save()

    def destroy(self, *arguments: Any, **options: Any) -> None:
        super().destroy(*arguments, **options)
        self.save()

    def power_on(self, *arguments: Any, **options: Any) -> None:
        super().power_on(*arguments, **options)
        self.save()

    def power_off(self, *arguments: Any, **options: Any) -> None:
        super().power_off(*arguments, **options)
        self.save()
