"""Gives the deciders the account with which they delete a fenced host's queues, and breaks their access to it."""
from . import kolla, machines, rabbitmq
from .layout import CONTROL_PLANE, DECIDER_GID, Failed, Lab, run, write

USER, PASSWORD = "ceilometer_ha", "broker-s3cret"
# Configure, write and read.
PERMISSIONS = [r"^compute(-alt)?\.", "^$", "^$"]
# The virtual host in each kind of login.
LOGINS = {"account": "/", "wrong-vhost": "empty", "no-account": None}
STATES = {
    "account": "the deciders have the account that the playbook creates",
    "wrong-vhost": "their URL names a virtual host that exists, but has no queues",
    "no-account": "they have no URL",
    "unreachable": "their packets to the broker are dropped, until their machine boots; OpenStack's still arrive",
    "reachable": "ends that"}


def create_account(lab: Lab, vhost: str) -> None:
    if USER not in rabbitmq.control(lab, "list_users").split():
        rabbitmq.control(lab, "add_user", USER, PASSWORD)
    if vhost != "/":
        rabbitmq.control(lab, "add_vhost", vhost)
    rabbitmq.control(lab, "set_permissions", "--vhost", vhost, USER, *PERMISSIONS)


def use_login(lab: Lab, kind: str) -> None:
    """Also reloads the deciders that run."""
    if lab.kolla.exists():
        raise Failed("with --kolla, the playbook creates the account")
    if vhost := LOGINS[kind]:
        create_account(lab, vhost)
    for machine in {CONTROL_PLANE, *lab.controllers}:
        path = lab.root(machine) / "etc/ceilometer/decider/nova_transport_url"
        if vhost:
            write(path, rabbitmq.transport_url(lab, f"{USER}:{PASSWORD}", vhost) + "\n", 0o600)
        else:
            path.unlink(missing_ok=True)
        running = lab.root(machine) / "running/decider"
        if machines.pid_of(lab, machine) and running.exists():
            machines.run_on(lab, machine, "sh", "-c", f"kill -s HUP {running.read_text().strip()}")


def decider_group(lab: Lab, machine: str) -> str:
    if lab.kolla.exists():
        return run(*kolla.ssh(lab, machine, ["id", "--group", "compute-ha-decider"])).strip()
    return str(DECIDER_GID)


def set_reachable(lab: Lab, is_reachable: bool) -> None:
    """A decider shares its address with OpenStack's services, so the filter recognizes it by its group."""
    for machine in lab.controllers:
        if machines.pid_of(lab, machine):
            group = decider_group(lab, machine)
            rule = f"OUTPUT -p tcp --dport {rabbitmq.PORT} -m owner --gid-owner {group} -j DROP"
            change = f"! iptables -C {rule} || iptables -D {rule}" if is_reachable else (
                f"iptables -C {rule} || iptables -A {rule}")
            machines.run_on(lab, machine, "sh", "-c", change)


def set_state(lab: Lab, state: str) -> None:
    if state in LOGINS:
        use_login(lab, state)
    else:
        set_reachable(lab, state == "reachable")
