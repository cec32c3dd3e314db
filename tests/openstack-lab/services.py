"""Starts OpenStack services, each in its own process.

Usage: python services.py RUN NAME...

RUN is a running lab's directory, and NAME is a key of SERVICES or nova-compute@HOST. The processes are forked after
their common imports, which saves 15 s and 600 MB. Each writes RUN/pid/NAME and logs to RUN/log/NAME.out.
"""
import importlib
import json
import os
import runpy
import socket
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
RUN, NAMES = Path(sys.argv[1]), sys.argv[2:]
PORTS = json.loads((RUN / "ports.json").read_text())


def wait_for(*servers: str) -> None:
    """Waits until the servers accept connections, because a client that is too early backs off for seconds."""
    for server in servers:
        while socket.socket().connect_ex(("127.0.0.1", PORTS[server])):
            time.sleep(0.05)


def serve(name: str, application: Any) -> None:
    import waitress
    waitress.serve(application, host="127.0.0.1", port=PORTS[name], threads=8, ident=None)


def wsgi(name: str, module: str, **environment: str) -> None:
    wait_for("mysql")
    os.environ.update(environment)
    sys.argv = [name]
    serve(name, importlib.import_module(module).application)


def run_nova(binary: str, config: str) -> None:
    import nova.conductor.api
    import nova.servicegroup.api
    # Nova would wait 5 s before its first report, and 10 s for a conductor that has not started yet.
    nova.servicegroup.api.INITIAL_REPORTING_DELAY = 0
    nova.conductor.api.API.wait_until_ready.__defaults__ = (1, 100)
    sys.argv = [binary, "--config-file", f"{RUN}/etc/nova.conf", "--config-file", f"{RUN}/etc/{config}"]
    importlib.import_module("nova.cmd." + binary.removeprefix("nova-")).main()


def controller(binary: str) -> None:
    wait_for("mysql", "rabbit")
    run_nova(binary, "nova-controller.conf")


def compute(host: str) -> None:
    # Nova loads drivers only from nova.virt.
    driver = runpy.run_path(str(HERE / "hypervisor.py"))["PersistentDriver"]
    setattr(sys.modules["nova.virt.fake"], "PersistentDriver", driver)
    wait_for("rabbit", "keystone", "placement")
    run_nova("nova-compute", f"nova-{host}.conf")


SERVICES: dict[str, Callable[[], None]] = {
    "neutron": lambda: serve("neutron", runpy.run_path(str(HERE / "neutron_stub.py"))["application"]),
    "keystone": lambda: wsgi("keystone", "keystone.wsgi.api", OS_KEYSTONE_CONFIG_DIR=f"{RUN}/etc"),
    "placement": lambda: wsgi("placement", "placement.wsgi.api", OS_PLACEMENT_CONFIG_DIR=f"{RUN}/etc"),
    "glance": lambda: wsgi("glance", "glance.wsgi.api", OS_GLANCE_CONFIG_DIR=f"{RUN}/etc"),
    "nova-api": lambda: wsgi(
        "nova", "nova.wsgi.osapi_compute", OS_NOVA_CONFIG_DIR=f"{RUN}/etc",
        OS_NOVA_CONFIG_FILES=f"{sys.prefix}/etc/nova/api-paste.ini;nova.conf;nova-controller.conf"),
    "nova-conductor": lambda: controller("nova-conductor"),
    "nova-scheduler": lambda: controller("nova-scheduler"),
}


def start(name: str) -> None:
    if os.fork():
        return
    os.setsid()
    draft = RUN / f"{name}.pid"
    draft.write_text(f"{os.getpid()}\n")
    draft.rename(RUN / "pid" / name)
    output = os.open(RUN / "log" / f"{name}.out", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.dup2(output, 1)
    os.dup2(output, 2)
    status = 1
    try:
        service, _, host = name.partition("@")
        if host:
            compute(host)
        else:
            SERVICES[service]()
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(status)


def preload(*modules: str) -> None:
    for module in modules:
        importlib.import_module(module)


def main() -> None:
    # This must come first, before another import selects eventlet.
    importlib.import_module("nova.monkey_patch").patch("threading")
    preload("sqlalchemy.orm", "pymysql", "alembic", "oslo_db.sqlalchemy.enginefacade",
            "oslo_messaging._drivers.impl_rabbit", "keystonemiddleware.auth_token", "oslo_middleware", "waitress")
    of_nova = [name for name in NAMES if name.startswith("nova")]
    for name in NAMES:
        if name not in of_nova:
            start(name)
    if of_nova:
        preload("nova.cmd.compute", "nova.virt.fake", "nova.compute.manager", "nova.scheduler.manager",
                "nova.conductor.manager", "nova.api.openstack.compute.routes", "vif_plug_ovs.ovs")
        sys.modules["nova.objects"].register_all()
    for name in of_nova:
        start(name)


if __name__ == "__main__":
    main()
