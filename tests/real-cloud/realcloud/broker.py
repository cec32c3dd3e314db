"""Gives the deciders the account with which they purge a fenced host's queues, and breaks their access to it."""
from . import kolla, machines, rabbitmq
from .layout import CONTROL_PLANE, DECIDER_GID, Failed, Lab, run, write

USER, PASSWORD = "ceilometer_ha", "broker-s3cret"
QUEUES = r"^compute(-alt)?\."
# The rights to configure, write and read. Releases up to 0.8 deleted the queues.
PURGE_RIGHTS, DELETE_RIGHTS = ["^$", "^$", QUEUES], [QUEUES, "^$", "^$"]
# The virtual host in each kind of login.
LOGINS = {"account": "/", "account-0.8": "/", "wrong-vhost": "empty", "no-account": None}
STATES = {
    "account": "the deciders have the account that the playbook of their release creates",
    "account-0.8": "they have that of 0.8, which may delete a queue but not purge it",
    "wrong-vhost": "their URL names a virtual host that exists, but has no queues",
    "no-account": "they have no URL",
    "unreachable": "their packets to the broker are dropped, until their machine boots; OpenStack's still arrive",
    "reachable": "ends that"}


def rights_for(lab: Lab, kind: str) -> list[str]:
    _, version, *_ = run(lab.run / "bin/compute-ha", "--version").split()
    release = [int(number) for number in version.split(".")[:2]]
    return DELETE_RIGHTS if kind == "account-0.8" or release <= [0, 8] else PURGE_RIGHTS


def create_account(lab: Lab, vhost: str, rights: list[str]) -> None:
    if USER not in rabbitmq.control(lab, "list_users").split():
        rabbitmq.control(lab, "add_user", USER, PASSWORD)
    if vhost != "/":
        rabbitmq.control(lab, "add_vhost", vhost)
    rabbitmq.control(lab, "set_permissions", "--vhost", vhost, USER, *rights)


def use_login(lab: Lab, kind: str) -> None:
    """Also reloads the deciders that run."""
    if lab.kolla.exists():
        raise Failed("with --kolla, the playbook creates the account")
    write(lab.run / "broker-login", kind)
    if vhost := LOGINS[kind]:
        create_account(lab, vhost, rights_for(lab, kind))
    for machine in {CONTROL_PLANE, *lab.controllers}:
        path = lab.root(machine) / "etc/ceilometer/decider/nova_transport_url"
        if vhost:
            write(path, rabbitmq.transport_url(lab, f"{USER}:{PASSWORD}", vhost) + "\n", 0o600)
        else:
            path.unlink(missing_ok=True)
        running = lab.root(machine) / "running/decider"
        if machines.pid_of(lab, machine) and running.exists():
            machines.run_on(lab, machine, "sh", "-c", f"kill -s HUP {running.read_text().strip()}")


def renew_login(lab: Lab) -> None:
    """To be called after other programs were installed."""
    use_login(lab, (lab.run / "broker-login").read_text())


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
