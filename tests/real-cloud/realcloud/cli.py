"""A small OpenStack cloud with real guests on Ceph, for testing failover. It needs root on Debian 12."""
import argparse
import json
import os
import re
import shutil
import sys
import time
from pathlib import Path
from typing import NoReturn

from . import (bench, bringup, broker, configure, credentials, faults, init, install, instances, kolla, machines,
               masakari, pinger, proxy, rabbitmq, safe_boot, services, verify, webhook, witness)
from .api import CATALOG, HOST, TENANT, Client
from .layout import CONTROL_PLANE, CONTROLLERS, MACHINES, NODES, PROJECT, RACK, SOURCE, Failed, Lab, write
from .soak import runner as soak_runner

INSIDE_RACK = "LAB_INSIDE_RACK"
RABBITMQ_VARIABLE = "CEILOMETER_HA_TEST_RABBITMQ"
# Machines have their own versions of these directories.
HIDDEN = ["/dev", "/etc", "/run", "/var", "/usr/local/bin"]


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="lab", description=__doc__)
    top.add_argument("directory", type=Path, help="where the lab keeps its files")
    commands = top.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def add(name: str, text: str) -> argparse.ArgumentParser:
        return commands.add_parser(name, help=text, description=text, formatter_class=argparse.RawTextHelpFormatter)

    add("install", "build the guest image")
    up = add("up", "start the cloud and the product, or continue an interrupted start")
    up.add_argument("--programs", type=Path, default=PROJECT / "target/debug", help="the product's programs")
    up.add_argument("--credential", choices=credentials.KINDS, default="restricted")
    up.add_argument("--broker", choices=broker.LOGINS, default="account", help="see the command `broker`")
    up.add_argument("--broker-members", nargs="+", choices=CONTROLLERS + NODES, metavar="MACHINE",
                    help="where RabbitMQ runs; by default on ctl-1, or with --converged on the nodes")
    up.add_argument("--rabbitmq", type=Path, default=os.environ.get(RABBITMQ_VARIABLE), metavar="PREFIX",
                    help="use the RabbitMQ in this conda prefix instead of Debian's; the path is absolute or\n"
                         f"relative to the project's root, and the default is ${RABBITMQ_VARIABLE}")
    up.add_argument("--without", choices=safe_boot.PARTS, action="append", default=[], metavar="PART",
                    help="\n".join(f"{name}: {text}" for name, text in safe_boot.PARTS.items()))
    up.add_argument("--ovn", action="store_true", help="connect the ports with OVN instead of Neutron's agent")
    up.add_argument("--for-soak", action="store_true",
                    help="give the product the playbook's settings, and start Cinder's backup service")
    variant = up.add_mutually_exclusive_group()
    variant.add_argument("--barbican", action="store_true")
    variant.add_argument("--converged", action="store_true",
                         help="run Ceph, Galera, RabbitMQ and the product's controller daemons on the three nodes")
    variant.add_argument("--kolla", action="store_true",
                         help="use kolla-ansible's settings, boot Debian 13 hosts, and do not install the product")
    variant.add_argument("--shared-directory", action="store_true",
                         help="keep Nova's own disks as qcow2 files in one directory that all nodes mount")
    add("down", "stop everything; logs stay until the next `up`")
    add("status", "show the machines and instances")
    boot = add("boot", "create instances, wait for their first writes, and print their IDs")
    boot.add_argument("wishes", nargs="+", type=instances.Wish.parse, metavar="NAME:NODE[:FEATURE,...]",
                      help="\n".join(f"{name}: {text}" for name, text in instances.FEATURES.items()))
    fault = add("fault", "break a node")
    fault.add_argument("kind", choices=faults.FAULTS, metavar="KIND",
                       help="\n".join(f"{name}: {function.__doc__}" for name, function in faults.FAULTS.items()))
    fault.add_argument("node", choices=MACHINES)
    outage = add("api-outage", "make all of OpenStack's APIs answer 503, and return when that is over")
    outage.add_argument("seconds", type=float)
    repair = add("repair", "end a node's faults; a node that is off stays off")
    repair.add_argument("node", choices=MACHINES)
    repair.add_argument("--except-bmc", action="store_true")
    add("power-on", "press a node's power button").add_argument("node", choices=MACHINES)
    wait = add("wait", "wait until these instances write again")
    wait.add_argument("names", nargs="+")
    add("verify", "check the guests' disks, answers, ports, volumes and allocations").add_argument("names", nargs="*")
    add("outages", "print, as JSON, the last write and QEMU's start for each restart of a guest").add_argument("name")
    rival = add("masakari", "start Masakari with all nodes in one segment, or do what its monitor or operator would")
    rival.add_argument("action", choices=["start", "notify", "end-maintenance"])
    rival.add_argument("node", nargs="?", choices=MACHINES)
    timing = add("bench", "time failovers; this deletes other instances, and empties the product's database")
    timing.add_argument("kinds", nargs="+", choices=faults.FAULTS, metavar="FAULT")
    timing.add_argument("--runs", type=int, default=5)
    timing.add_argument("--guests", type=int, default=1)
    timing.add_argument("--parallel", type=int, help="set parallel_evacuations, also for later runs")
    timing.add_argument("--programs", type=Path, action="append", default=[],
                        help="install these programs, by an absolute path; repeat it to run several builds in turn")
    timing.add_argument("--tool", choices=["product", "masakari", "script"], default="product",
                        help="what evacuates; the others do not fence, so use them only with power-loss")
    soak = add("soak", "run episodes of random faults and requests, and judge each; see SOAK.md")
    start = soak.add_mutually_exclusive_group(required=True)
    start.add_argument("--seed", type=int, help="the first episode's seed; the next ones count up from it")
    start.add_argument("--resume", action="store_true", help="continue the last soak with its next episode")
    soak.add_argument("--episodes", type=int, default=1)
    soak.add_argument("--dry-run", action="store_true", help="only print the episodes' plans")
    add("reset-product", "restart the product with an empty database")
    credential = add("credential", "give the deciders another credential, and the services its policy files")
    credential.add_argument("kind", choices=credentials.KINDS)
    credential.add_argument("further_roles", nargs="*")
    access = add("broker", "change the deciders' access to Nova's message broker")
    access.add_argument("state", choices=broker.STATES, metavar="STATE",
                        help="\n".join(f"{name}: {text}" for name, text in broker.STATES.items()))
    add("rabbitmqctl", "run it on a member of the broker that is up").add_argument("words", nargs=argparse.REMAINDER)
    service = add("service", "start, stop or signal a machine's service; one that is killed restarts")
    service.add_argument("action", choices=["start", "stop", "restart", *services.SIGNALS])
    service.add_argument("machine", choices=[RACK, *MACHINES])
    service.add_argument("names", nargs="+")
    execute = add("on", "run a command on a machine")
    execute.add_argument("machine", choices=[RACK, *MACHINES])
    execute.add_argument("words", nargs=argparse.REMAINDER)
    ssh = add("ssh", "with --kolla, run a shell command on a host")
    ssh.add_argument("host", choices=kolla.HOSTS)
    ssh.add_argument("words", nargs=argparse.REMAINDER)
    add("kolla-ansible", "with --kolla, run it in DIR/run/kolla").add_argument("words", nargs=argparse.REMAINDER)
    add("reconfigure", "with --kolla, apply the overrides in DIR/run/kolla/config to OpenStack and MariaDB")
    api = add("api", "send a request to OpenStack as the administrator")
    api.add_argument("--as-service", action="store_true", help="log in with the role service, as Nova does")
    api.add_argument("method")
    api.add_argument("service", choices=CATALOG)
    api.add_argument("path")
    api.add_argument("body", nargs="?", type=json.loads)
    return top


def continue_in_rack(lab: Lab) -> NoReturn:
    """Repeats this command inside the rack, where the machines' PIDs, cables and addresses are valid."""
    if not machines.pid_of(lab, RACK):
        raise Failed("the lab is not up")
    command = [*machines.enter(lab, RACK), *lab.command(*sys.argv[2:])]
    os.execvpe(command[0], command, lab.environment() | {INSIDE_RACK: "1"})


def prepare_rack(lab: Lab, options: argparse.Namespace) -> None:
    if not lab.image.exists():
        raise Failed("run scripts/install-test-parts first")
    if options.kolla and (options.without or options.broker != "account"):
        raise Failed("--without and --broker do not apply to --kolla, where the playbook sets these up")
    if options.kolla and (options.broker_members or options.rabbitmq):
        raise Failed("--kolla needs Debian's RabbitMQ on ctl-1")
    if options.for_soak and options.broker_members:
        raise Failed("--broker-members does not apply to --for-soak, whose plans expect the default members")
    is_new = not machines.pid_of(lab, RACK)
    if is_new:
        shutil.rmtree(lab.run, ignore_errors=True)
        if options.converged:
            write(lab.converged, "")
        if options.ovn:
            write(lab.ovn, "")
        if options.for_soak:
            write(lab.for_soak, "")
        if options.shared_directory:
            lab.shared.mkdir(parents=True)
        members = options.broker_members or (NODES if options.converged else [CONTROL_PLANE])
        write(lab.brokers, " ".join(dict.fromkeys(members)))
        rabbitmq.install(lab, PROJECT / options.rabbitmq if options.rabbitmq else None)
        configure.configure(lab)
        safe_boot.configure(lab, options.without)
    if not options.kolla:
        configure.install_product(lab, options.programs)
    elif is_new:
        kolla.configure(lab)
        proxy.create_certificates(lab)
    if is_new:
        machines.start_rack(lab)


def show_status(lab: Lab) -> None:
    for machine in MACHINES:
        running = sorted(path.name for path in (lab.root(machine) / "running").iterdir())
        print(f"{machine:8}", " ".join(running) if machines.pid_of(lab, machine) else "(off)")
    for server in Client().servers():
        acks = verify.read_acks(lab, server["id"])
        last = f"last write {time.time() - acks[-1].time:.1f} s ago on {acks[-1].node}" if acks else "no write yet"
        print(f"{server['name']:8} {server['id']} {server['status']} on {server[HOST]}, {last}")


def soak_progress(lab: Lab, options: argparse.Namespace) -> soak_runner.Progress:
    if options.resume:
        return soak_runner.Progress.load(lab)
    if options.episodes < 1:
        raise Failed("--episodes must be at least 1")
    return soak_runner.Progress(options.seed, options.episodes, [])


def inside_rack(lab: Lab, options: argparse.Namespace) -> None:
    match options.command:
        case "up":
            bringup.bring_up(lab, options.barbican, options.kolla)
            if not options.kolla:
                broker.use_login(lab, options.broker)
                credentials.use(lab, options.credential, [])
        case "status":
            show_status(lab)
        case "boot":
            print(*instances.boot(lab, options.wishes))
        case "fault":
            lab.record(options.kind, options.node)
            faults.FAULTS[options.kind](lab, options.node)
        case "api-outage":
            faults.api_outage(lab, options.seconds)
        case "repair":
            lab.record("repair", options.node)
            (faults.reconnect if options.except_bmc else faults.repair)(lab, options.node)
        case "power-on":
            lab.record("power-on", options.node)
            machines.power_on(lab, options.node)
        case "wait":
            verify.wait_for_writes(lab, [it["id"] for it in Client().servers(options.names)])
        case "verify":
            sys.exit(0 if verify.verify(lab, options.names) else 1)
        case "outages":
            print(json.dumps(verify.outages(lab, options.name)))
        case "masakari" if options.action == "start":
            masakari.start(lab)
            masakari.register()
        case "masakari":
            (masakari.notify if options.action == "notify" else masakari.end_maintenance)(options.node)
        case "bench":
            bench.run(lab, options.kinds, options.runs, options.guests, options.tool, options.parallel,
                      options.programs)
        case "soak":
            sys.exit(0 if soak_runner.run(lab, soak_progress(lab, options)) else 1)
        case "reset-product":
            bringup.reset_product(lab)
        case "credential":
            credentials.use(lab, options.kind, options.further_roles)
        case "broker":
            broker.set_state(lab, options.state)
        case "rabbitmqctl":
            print(rabbitmq.control(lab, *options.words), end="")
        case "service" if options.action in services.SIGNALS:
            for name in options.names:
                services.send_signal(lab, options.machine, name, services.SIGNALS[options.action])
        case "service":
            if options.action != "start":
                services.stop(lab, options.machine, *options.names)
            if options.action != "stop":
                services.start(lab, options.machine, *options.names)
        case "on":
            prefix = [] if options.machine == RACK else machines.enter(lab, options.machine)
            command = [*prefix, *(options.words or ["bash"])]
            os.execvpe(command[0], command, lab.environment())
        case "ssh":
            os.execvp("ssh", kolla.ssh(lab, options.host, options.words))
        case "kolla-ansible":
            os.execvp("env", [*kolla.environment(lab), "kolla-ansible", *options.words])
        case "reconfigure":
            bringup.reconfigure(lab)
        case "api":
            client = Client("service", "service") if options.as_service else Client(project=TENANT)
            answer = client.request(options.method, options.service, options.path, options.body)
            print(json.dumps(answer, indent=1))


def dispatch() -> None:
    match sys.argv[1:]:
        case [directory, "_init", machine]:
            return init.main(Lab(Path(directory)), machine)
        case [directory, "_witness"]:
            return witness.main(Lab(Path(directory)))
        case [directory, "_pinger"]:
            return pinger.main(Lab(Path(directory)))
        case [directory, "_webhook"]:
            return webhook.main(Lab(Path(directory)))
    options = parser().parse_args()
    lab = Lab(options.directory)
    if options.command == "soak" and options.dry_run:
        return soak_runner.show_plans(lab, soak_progress(lab, options))
    if os.geteuid() != 0:
        raise Failed("the lab creates namespaces, which needs root")
    for path in lab.dir, SOURCE:
        if any(path.is_relative_to(hidden) for hidden in HIDDEN) or not re.fullmatch(r"[\w./+-]+", str(path)):
            raise Failed(f"{path} must be outside {', '.join(HIDDEN)}, and have no spaces or special characters")
    if INSIDE_RACK in os.environ:
        inside_rack(lab, options)
    elif options.command == "install":
        install.install(lab)
    elif options.command == "down":
        machines.kill(lab, RACK)
        kolla.remove_cgroups(lab)
    else:
        if options.command == "up":
            prepare_rack(lab, options)
        continue_in_rack(lab)


def main() -> None:
    try:
        dispatch()
    except Failed as failure:
        sys.exit(f"lab: {failure}")
