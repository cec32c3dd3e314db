"""Compares the options of the playbook and the packages, as the programs in $PROGRAMS report them. Needs root."""
import json
import os
import re
import shutil
from pathlib import Path

from test_plays import ANSIBLE, PlayTest

REPOSITORY = ANSIBLE.parents[1]
PROGRAMS = Path(os.environ.get("PROGRAMS", REPOSITORY / "target/debug"))
COMMANDS = {"node": ["ceilometer-polling-ha"],
            "ctl": ["ceilometer-polling-ha", "ceilometer-collector-ha", "compute-ha serve", "compute-ha decide"]}
PACKAGED_FILES = {"node": ["ceilometer_ha.conf"], "ctl": ["ha_observer.conf", "ceilometer_ha.conf"]}

ADDRESSES = {"[publisher] collectors", "[collector] observers", "[database] connection", "[agent] http_listen",
             "[collector] http_listen", "[decider] http_listen"}
# require_proof states that every host has a key.
SECRETS = {"[publisher] telemetry_secret", "[publisher] host_key_file", "[collector] host_keys_file",
           "[collector] require_proof", "[collector] database_connection_file", "[decider] database_connection_file"}
MODE = {"[decider] mode"}

SECRET_FILES = {"host_key": f"{os.uname().nodename} 1 {'5f' * 32}\n", "collector/host_keys": f"master 1 {'7b' * 32}\n",
                "collector/database_connection": "mysql://collector:password@192.0.2.1/ceilometer_ha\n",
                "decider/database_connection": "mysql://decider:password@192.0.2.1/ceilometer_ha\n",
                "decider/fence_devices.yaml": "hosts: {}\n",
                "decider/clouds.yaml": json.dumps({"clouds": {"ha": {"auth_type": "v3applicationcredential", "auth": {
                    "auth_url": "https://192.0.2.1:5000", "application_credential_id": "id",
                    "application_credential_secret": "secret"}}}})}


class Defaults(PlayTest):
    def check_config(self, host: str, kind: str, files: list[str]) -> str:
        """Returns a script that saves what each of the host's programs reports about these files."""
        arguments = " ".join(f"--config-file /etc/ceilometer/{file}" for file in files)
        return "; ".join(f"{PROGRAMS}/{command} --check-config {arguments} >>{self.directory}/{host}.{kind}"
                         for command in COMMANDS[host])

    def options(self, host: str, kind: str) -> dict[str, str]:
        """Returns the options that differ from their default."""
        report = (self.directory / f"{host}.{kind}").read_text()
        return dict(re.findall(r"^  (\[\w+\] \w+) = ?(.*)$", report, re.MULTILINE))

    def test_the_playbook_and_the_packages_differ_only_in_addresses_secrets_and_the_mode(self) -> None:
        local = "ansible_connection=local ansible_python_interpreter=/usr/bin/python3"
        self.write("hosts", f"[controllers]\nctl {local}\n[computes]\nnode {local}\n")
        (self.directory / "etc/ceilometer").mkdir(parents=True)
        for name in "ceilometer_ha.conf", "pipeline_ha.yaml", "packaging/observer/ha_observer.conf":
            shutil.copy(REPOSITORY / name, self.directory / "etc/ceilometer")
        for name, text in SECRET_FILES.items():
            self.write(f"etc/ceilometer/{name}", text)
            (self.directory / "etc/ceilometer" / name).chmod(0o600)
        template = {"src": str(ANSIBLE / "roles/ceilometer_ha/templates/ceilometer_ha.conf.j2"),
                    "dest": "/etc/ceilometer/{{ inventory_hostname }}.conf", "mode": "0600"}
        scripts = {host: "; ".join([
            "set -e", self.check_config(host, "packages", PACKAGED_FILES[host]),
            self.check_config(host, "playbook", [f"{host}.conf"])]) for host in COMMANDS}
        inspect = {"include_role": {"name": "ceilometer_ha", "tasks_from": "inspect", "public": True}}
        self.write("deploy.yml", json.dumps([{"hosts": "all", "gather_facts": False, "tasks": [
            inspect, {"template": template}, {"shell": "{{ scripts[inventory_hostname] }}"}]}]))
        self.play({"scripts": scripts, "ceilometer_ha_mode": "approve", "ceilometer_ha_database_servers": ["192.0.2.1"],
                   "ceilometer_ha_prometheus_directory": "prometheus"})

        for host in COMMANDS:
            packages, playbook = self.options(host, "packages"), self.options(host, "playbook")
            self.assertIn("[publisher] host_key_file", playbook)
            for name in ADDRESSES | SECRETS | MODE:
                playbook.pop(name, None)
            self.assertEqual(playbook, packages, host)
