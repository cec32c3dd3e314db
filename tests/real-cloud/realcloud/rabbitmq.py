"""Runs OpenStack's message broker: one RabbitMQ server, or a cluster with kolla-ansible's settings."""
import json
import secrets
from functools import partial
from pathlib import Path

from . import machines, services
from .layout import Failed, Lab, address, wait_for, write

PORT = 5672
ERLANG_FLAGS = "+S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none"
# A conda package would otherwise keep these below its prefix, which all machines share.
PATHS = {"CONF_ENV_FILE": "/etc/rabbitmq/rabbitmq-env.conf", "CONFIG_FILE": "/etc/rabbitmq/rabbitmq.conf",
         "ENABLED_PLUGINS_FILE": "/etc/rabbitmq/enabled_plugins", "MNESIA_BASE": "/var/lib/rabbitmq/mnesia",
         "LOG_BASE": "/var/log/rabbitmq"}
# These replicate the reply and fanout queues too, which would otherwise be lost with their member.
REPLICATED_QUEUES = ["use_queue_manager = true", "rabbit_transient_quorum_queue = true", "rabbit_stream_fanout = true",
                     "rabbit_qos_prefetch_count = 50"]


def is_clustered(lab: Lab) -> bool:
    return len(lab.broker_hosts) > 1


def transport_url(lab: Lab, login: str, vhost: str = "") -> str:
    members = ",".join(f"{login}@{address(member)}:{PORT}" for member in lab.broker_hosts)
    return f"rabbit://{members}/{vhost}"


def queue_options(lab: Lab) -> str:
    """For OpenStack's section [oslo_messaging_rabbit]."""
    return "\n".join(["rabbit_quorum_queue = true", *(REPLICATED_QUEUES if is_clustered(lab) else [])])


def cluster_options(lab: Lab, member: str) -> str:
    """For rabbitmq.conf. The first member knows no other, so that it does not wait for them on its first start."""
    if not is_clustered(lab):
        return ""
    peers = dict.fromkeys([lab.broker_hosts[0], member])
    lines = [f"cluster_formation.classic_config.nodes.{number} = rabbit@{peer}" for number, peer in enumerate(peers)]
    return "\n".join(["cluster_partition_handling = pause_minority", *lines])


def install(lab: Lab, prefix: Path | None) -> None:
    """Puts the programs of this conda prefix, or else Debian's, on the machines' PATH."""
    if prefix and not (prefix / "lib/rabbitmq").is_dir():
        raise Failed(f"there is no RabbitMQ in {prefix}; scripts/install-conda-parts installs it")
    programs = prefix / "lib/rabbitmq/sbin" if prefix else Path("/usr/lib/rabbitmq/bin")
    variables = PATHS | {"SERVER_ADDITIONAL_ERL_ARGS": ERLANG_FLAGS, "CTL_ERL_ARGS": ERLANG_FLAGS}
    lines = ["#!/bin/sh", *(f"export RABBITMQ_{name}='{value}'" for name, value in variables.items())]
    if prefix:
        lines.append(f"PATH={prefix}/lib/erlang/bin:$PATH")
    for name in "rabbitmq-server", "rabbitmqctl":
        write(lab.run / "bin" / name, "\n".join([*lines, f'exec {programs / name} "$@"', ""]), 0o755)
    cookie = secrets.token_hex(16)
    for member in lab.broker_hosts:
        write(lab.root(member) / "var/lib/.erlang.cookie", cookie, 0o400)


def control(lab: Lab, *words: str) -> str:
    """Runs rabbitmqctl on the first member that accepts clients."""
    member = next((member for member in lab.broker_hosts if machines.is_listening(lab, member, PORT)), None)
    if member is None:
        raise Failed("no member of the broker is running")
    return machines.run_on(lab, member, "rabbitmqctl", *words)


def start_first(lab: Lab) -> None:
    """Returns at once, so that other services can start meanwhile."""
    services.start(lab, lab.broker_hosts[0], "rabbitmq")


def start_others(lab: Lab) -> None:
    """Returns when all members have joined. A quorum queue gets a replica only on those that it finds."""
    for member in lab.broker_hosts:
        services.start(lab, member, "rabbitmq")
        wait_for(f"RabbitMQ on {member}", partial(machines.is_listening, lab, member, PORT), period=0.5)
    if is_clustered(lab):
        running = json.loads(control(lab, "cluster_status", "--formatter=json"))["running_nodes"]
        if len(running) != len(lab.broker_hosts):
            raise Failed(f"the broker's cluster has only the members {', '.join(running)}")
