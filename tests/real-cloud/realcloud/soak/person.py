"""The operator, who runs the commands that an incident prints, and nothing else."""
import re
import shlex
import time

from .. import machines, product
from ..api import Json
from ..layout import CONTROL_PLANE, Failed
from . import damage
from .stage import Intervention, Stage

# The decider retries every two minutes, so an earlier command would hide that it needs none.
PATIENCE_SECONDS = 150
# This need is urgent, and no retry ends it.
PATIENCE_BY_NEED = {"queued_request": 10}
COMMAND = re.compile(r"`((?:compute-ha (?:approve|confirm-off|recover)|rabbitmqctl) [^`]*)`")
RABBITMQCTL = "/usr/lib/rabbitmq/bin/rabbitmqctl"


def commands_in(message: str) -> list[str]:
    commands = COMMAND.findall(message)
    # "… and the same for `compute-alt.HOST`"
    further_queues = [f"rabbitmqctl delete_queue {queue}" for queue in re.findall(r"`(compute-alt\.\S+)`", message)]
    return commands[:1] + further_queues + commands[1:]


def run_command(stage: Stage, host: str, command: str) -> None:
    program, *arguments = shlex.split(command)
    if arguments[0] == "confirm-off":
        machines.power_off(stage.lab, host)
    try:
        output = machines.run_on(stage.lab, CONTROL_PLANE, RABBITMQCTL if program == "rabbitmqctl" else program,
                                 *arguments)
    except Failed as failure:
        output = str(failure).partition("\n")[2]
    stage.timeline.add("person", f"{command}: {' '.join(output.split())[:300]}")


def answer(stage: Stage, incident: Json, need: str, commands: list[str]) -> None:
    down = damage.guests_down(stage)
    stage.interventions.append(Intervention(time.time(), incident["host"], need, "; ".join(commands), down))
    for command in commands:
        run_command(stage, incident["host"], command)


def attend(stage: Stage, repaired_at: float) -> None:
    """Answers each need that has outlasted the repairs and the last answer to it."""
    for incident in stage.watch.open_incidents:
        waiting = {need["code"]: (stage.watch.needs_since.get((incident["id"], need["code"]), time.time()),
                                  commands_in(need["message"])) for need in incident["needs"]}
        if incident["state"] == "evacuated":
            # An evacuated host that does not return by itself has no need, but its incident names the command.
            evacuated_at = max(product.seconds_of(at) for at in [
                incident["fenced_at"], *(instance["since"] for instance in incident["instances"])])
            waiting["evacuated"] = (evacuated_at, [f"compute-ha recover {incident['id']}"])
        for need, (since, commands) in waiting.items():
            answers = [done.time for done in stage.interventions if (done.host, done.need) == (incident["host"], need)]
            patience = PATIENCE_SECONDS if answers else PATIENCE_BY_NEED.get(need, PATIENCE_SECONDS)
            if commands and time.time() > max(since, repaired_at, *answers) + patience:
                answer(stage, incident, need, commands)
                break
