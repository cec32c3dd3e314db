"""Runs the tasks that write a host's configuration. Needs root."""
import json
import re
from pathlib import Path

from test_plays import ANSIBLE, PlayTest, role_tasks

CONFIG = "etc/ceilometer/ceilometer_ha.conf"
# Names that earlier releases of Ceilometer had, and a section that no program reads.
FURTHER_SECRETS = [("DEFAULT", "sql_connection"), ("DEFAULT", "database_connection"), ("DEFAULT", "rabbit_password"),
                   ("service_credentials", "os_password"), ("oslo_messaging_notifications", "transport_url"),
                   ("keystone_authtoken", "password")]


def secret_options() -> list[tuple[str, str]]:
    """Returns the section and name of each option that the programs declare as a secret."""
    schema = (ANSIBLE.parents[1] / "src/config/schema/options.rs").read_text()
    parts = re.split(r'\w+ in "(\w+)" \{', schema)[1:]
    return [(section, name) for section, text in zip(parts[::2], parts[1::2], strict=True)
            for name in re.findall(r"(\w+): (?:\w+<)?Secret\b", text)]


class Configure(PlayTest):
    def setUp(self) -> None:
        super().setUp()
        self.write("group_vars/all", "{ansible_connection: local, ansible_python_interpreter: /usr/bin/python3}")
        self.write("hosts", "[control]\nctl\n[compute]\nnode\n")
        self.write("etc/group", Path("/etc/group").read_text() + "ceilometer-ha:x:64101:\n")
        self.write(CONFIG, "[dashboard]\ntoken = marker-left-by-an-earlier-release\n")

    def deploy(self, host: str, tasks: str, **variables: object) -> str:
        self.write("deploy.yml", json.dumps([{"hosts": "all", "gather_facts": False, "tasks": [role_tasks("inspect")]},
                                             {"hosts": host, "gather_facts": False, "tasks": [role_tasks(tasks)]}]))
        return self.play(variables)

    def markers_on(self, host: str, **variables: object) -> set[str]:
        options: dict[str, dict[str, str]] = {}
        for section, name in secret_options() + FURTHER_SECRETS:
            options.setdefault(section, {})[name] = f"marker-{section}.{name}"
        self.assertNotIn("marker-", self.deploy(host, "options", ceilometer_ha_options=options, **variables))
        return set(re.findall(r"marker-(\S+)", (self.directory / CONFIG).read_text()))

    def test_a_node_gets_only_the_secrets_that_its_agent_reads(self) -> None:
        self.assertEqual(self.markers_on("node"), {"publisher.telemetry_secret"})

        self.write("etc/ceilometer/pipeline_ha.yaml", "publishers:\n  - notifier://?policy=queue\n")
        self.assertEqual(self.markers_on("node"), {
            "publisher.telemetry_secret", "DEFAULT.transport_url", "DEFAULT.rabbit_password",
            "oslo_messaging_rabbit.rabbit_password", "oslo_messaging_notifications.transport_url"})

        self.write("pipeline.yaml", "publishers:\n  - udp://\n  # - notifier://\n")
        self.assertEqual(self.markers_on("node", ceilometer_ha_pipeline="pipeline.yaml"),
                         {"publisher.telemetry_secret"})

    def test_a_controller_gets_every_option(self) -> None:
        self.assertIn(("dashboard", "token"), secret_options())
        self.assertEqual(self.markers_on("ctl"), {".".join(it) for it in secret_options() + FURTHER_SECRETS})

    def test_only_the_roles_own_ceph_files_are_deleted(self) -> None:
        self.write("etc/ceilometer/ceph/own.conf", "[global]\nmon_host = 192.0.2.7\n")
        self.write("east.conf", "[global]\nmon_host = 192.0.2.8\nkey = s3cret\n")
        installed = self.directory / "etc/ceilometer/ceph"
        self.deploy("node", "configure", ceilometer_ha_ceph_configs=[str(self.directory / "east.conf")])
        self.assertEqual((installed / "east.conf").read_text().split()[-4:], ["[global]", "mon_host", "=", "192.0.2.8"])
        self.deploy("node", "configure")
        self.assertEqual([it.name for it in installed.iterdir()], ["own.conf"])

    def test_the_agent_is_restarted_when_novas_configuration_has_changed(self) -> None:
        self.write("etc/nova/nova.conf", "")
        start = {"ceilometer_ha_units": {"names": ["ceilometer-polling-ha", "compute-ha"],
                                         "nova_files": ["/etc/nova/nova.conf"]}}
        tasks = [start, start, {"command": "touch /etc/nova/nova.conf"}, start]
        self.write("deploy.yml", json.dumps([{"hosts": "node", "gather_facts": False, "tasks": tasks}]))
        self.play({})
        restarted = re.findall(r"restart (\S+)", (self.directory / "systemctl.log").read_text())
        self.assertEqual(restarted, ["ceilometer-polling-ha", "compute-ha", "ceilometer-polling-ha"])
