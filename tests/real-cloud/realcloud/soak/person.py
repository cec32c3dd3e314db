"""The people who help: an operator runs the commands that an incident prints, and an owner repeats a delete."""
import re
import shlex
import time

from .. import machines, product, rabbitmq, services, verify
from ..api import Client, Json
from ..layout import CONTROL_PLANE, Failed, Lab
from . import damage, disrupt, owners, runbook
from .stage import Intervention, Stage
from .watch import read_crash_notices

# The decider retries every two minutes, so an earlier command would hide that it needs none.
PATIENCE_SECONDS = 150
# No retry ends this need, but it may only have to wait for nova-compute to start.
PATIENCE_BY_NEED = {"recovery_stalled": 60}
# By then, the broker has taken back the requests that the host had received. An earlier purge would miss them.
OFF_BEFORE_PURGE_SECONDS = 300
RESTART = "restart nova-compute"
COMMAND = re.compile(r"`((?:compute-ha (?:approve|confirm-off|recover)|rabbitmqctl) [^`]*)`")
LEFTOVER_DOMAIN = re.compile(r"(?P<host>\S+) has a \S+ domain of it;[^`]*`virsh destroy (?P<domain>[^\s;]+)")
HARD_REBOOT = re.compile(r"`(openstack server reboot --hard \S+)`")
DISCONNECTED_VOLUME = re.compile(r"its volume (?P<volume>\S+) is not attached to [^`]*`nova-manage volume_attachment")
CONFLICTING_ATTACHMENT = re.compile(r"its volume (?P<volume>\S+) attached twice;")
MARKED_PORT = re.compile(r"`openstack port unset --binding-profile migrating_to (?P<port>\S+)`")
LEFTOVER_BINDING = re.compile(r"delete that binding, and run `openstack port set --host \S+ (?P<port>\S+)`")


def commands_in(message: str) -> list[str]:
    # After any of these repairs, the decider continues without an approval.
    if leftover := LEFTOVER_DOMAIN.search(message):
        return [f"remove domain {leftover['domain']} on {leftover['host']}"]
    if disconnected := DISCONNECTED_VOLUME.search(message):
        return [f"refresh volume {disconnected['volume']}"]
    if conflict := CONFLICTING_ATTACHMENT.search(message):
        return [f"remove leftovers of {conflict['volume']}"]
    if leftover := MARKED_PORT.search(message) or LEFTOVER_BINDING.search(message):
        return [f"release port {leftover['port']}"]
    if reboot := HARD_REBOOT.search(message):
        return [reboot[1]]
    commands = COMMAND.findall(message)
    # "… and the same for `compute-alt.HOST`"
    further_queues = [f"rabbitmqctl purge_queue {queue}" for queue in re.findall(r"`(compute-alt\.\S+)`", message)]
    return commands[:1] + further_queues + commands[1:]


def commands_for_blocked(incident: Json, need: Json) -> list[str]:
    """The need has the details of only one instance, and refers the operator to the incident for the others."""
    messages = [need["message"], *(instance["detail"] or "" for instance in incident["instances"])]
    return list(dict.fromkeys(command for message in messages for command in commands_in(message)))


def commands_for(stage: Stage, incident: Json, need: Json) -> list[str]:
    """Each start of nova-compute closes only one record of an instance, and a lost evacuation leaves two."""
    if need["code"] == "instance_blocked":
        return commands_for_blocked(incident, need)
    has_open_record = any(migration.source == incident["host"] and migration.kind == "evacuation"
                          and migration.status in ("accepted", "pre-migrating", "done")
                          for migration in stage.watch.nova.migrations.values())
    if need["code"] == "recovery_stalled" and has_open_record:
        return [RESTART]
    return commands_in(need["message"])


def seconds_off(events: list[verify.Event], host: str) -> float:
    """For how long the host has been without power, or 0 if it is on."""
    off_since = None
    for event in (event for event in events if event.subject == host):
        if event.action in ("power-on", "bmc-on"):
            off_since = None
        elif event.action in ("bmc-off", *disrupt.POWER_FAULTS):
            off_since = off_since or event.time
    return time.time() - off_since if off_since else 0


def is_too_early(events: list[verify.Event], host: str, commands: list[str]) -> bool:
    has_purge = any(command.startswith("rabbitmqctl purge_queue") for command in commands)
    return has_purge and seconds_off(events, host) < OFF_BEFORE_PURGE_SECONDS


def execute(lab: Lab, host: str, command: str) -> str:
    """Returns the command's output. `host` is that of the incident."""
    words = shlex.split(command)
    match words:
        case ["restart", service]:
            services.send_signal(lab, host, service, "TERM")
            return f"on {host}"
        case ["remove", "domain", domain, "on", target]:
            return runbook.remove_domain(lab, target, domain)
        case ["remove", "leftovers", "of", volume]:
            return runbook.remove_leftovers(volume)
        case ["release", "port", port]:
            return runbook.release_port(Client("service", "service"), port)
        case ["refresh", "volume", volume]:
            return runbook.refresh_attachments(lab, volume)
        case ["openstack", "server", "reboot", "--hard", server]:
            owners.perform(Client("service", "service"), "hard-reboot", server, None)
            return "accepted"
        case ["rabbitmqctl", *arguments]:
            return rabbitmq.control(lab, *arguments)
        case ["compute-ha", "confirm-off", *_]:
            machines.power_off(lab, host)
    return machines.run_on(lab, CONTROL_PLANE, *words)


def run_command(stage: Stage, host: str, command: str) -> bool:
    """Returns whether it has succeeded."""
    try:
        output = execute(stage.lab, host, command)
        has_succeeded = True
    except Failed as failure:
        output = str(failure).partition("\n")[2]
        has_succeeded = False
    stage.timeline.add("person", f"{command}: {' '.join(output.split())[:300]}")
    return has_succeeded


def answer(stage: Stage, host: str, need: str, commands: list[str]) -> None:
    began = time.time()
    down = damage.guests_down(stage)
    successes = [run_command(stage, host, command) for command in commands]
    # The last command is the one that moves the incident on. If it was refused, no guest has waited for it.
    waiting_guests = down if successes[-1] else []
    stage.interventions.append(Intervention(began, host, need, "; ".join(commands), waiting_guests))


def attend(stage: Stage, repaired_at: float) -> None:
    """Answers each need that has outlasted the repairs and the last answer to it."""
    for incident in stage.watch.open_incidents:
        waiting = {need["code"]: (stage.watch.needs_since.get((incident["id"], need["code"]), time.time()),
                                  commands_for(stage, incident, need)) for need in incident["needs"]}
        if incident["state"] == "evacuated":
            # An evacuated host that does not return by itself has no need, but its incident names the command.
            evacuated_at = max(product.seconds_of(at) for at in [
                incident["fenced_at"], *(instance["since"] for instance in incident["instances"])])
            waiting["evacuated"] = (evacuated_at, [f"compute-ha recover {incident['id']}"])
        for need, (since, commands) in waiting.items():
            answers = [done.time for done in stage.interventions if (done.host, done.need) == (incident["host"], need)]
            patience = PATIENCE_BY_NEED.get(need, PATIENCE_SECONDS)
            is_due = commands and time.time() > max(since, repaired_at, *answers) + patience
            if is_due and not is_too_early(verify.read_events(stage.lab), incident["host"], commands):
                answer(stage, incident["host"], need, commands)
                break


def attend_crashes(stage: Stage, repaired_at: float) -> None:
    """Answers each notice that a crashed guest cannot be restarted without a repair. The product sends it only once."""
    for notice in read_crash_notices(stage.lab, stage.watch.began):
        commands = commands_in(notice.message)
        is_answered = any(done.command == "; ".join(commands) for done in stage.interventions)
        if commands and not is_answered and time.time() > max(notice.time, repaired_at) + PATIENCE_SECONDS:
            answer(stage, notice.host, "a crashed guest", commands)


def has_met_the_blocklist(server: Json, actions: list[Json]) -> bool:
    """Whether Nova gave up an owner's delete because Ceph refused its host."""
    has_failed_delete = any(action["action"] == "delete" and action["message"] for action in actions)
    is_refused_by_ceph = "ConnectionShutdown" in str(server.get("fault"))
    return has_failed_delete and is_refused_by_ceph and not server["OS-EXT-STS:task_state"]


def repeat_deletes(stage: Stage) -> None:
    """A returning host completes its deletes while it may still be blocklisted. The manual lists that as a limit."""
    client = Client()
    for server in client.servers():
        command = f"openstack server delete {server['name']}"
        is_repeated = any(done.command == command for done in stage.interventions)
        if server["status"] != "ERROR" or is_repeated:
            continue
        if has_met_the_blocklist(server, damage.owners_actions(stage, client, server)):
            stage.timeline.add("person", command)
            client.request("DELETE", "compute", f"/servers/{server['id']}")
            host = server["OS-EXT-SRV-ATTR:host"]
            stage.interventions.append(Intervention(time.time(), host, "a failed delete", command, []))
