"""Runs parts of the playbook with Ansible, in namespaces with their own network, /etc and /run. Needs root."""
import configparser
import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ANSIBLE = Path(__file__).resolve().parents[2] / "packaging/ansible"
NETWORK = "mount -t sysfs sysfs /sys; ip link set lo up; ip address add 192.0.2.1/32 dev lo"
# Changes to /etc appear in the test's directory `etc`. A script stands for systemctl.
FILES = ("mkdir -p etc work; mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work etc /etc; "
         "mount -t tmpfs run /run; mount -t tmpfs cache /var/cache")
HOSTS = """
[control]
off ansible_host=127.0.0.1
on ansible_connection=local ansible_python_interpreter=/usr/bin/python3
[compute]
on
[osds]
on
[mariadb:children]
control
"""


class PlayTest(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.write_program("systemctl", f'echo "$*" >>{self.directory}/systemctl.log')

    def write(self, name, text):
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(text)

    def write_program(self, name: str, script: str) -> None:
        self.write(f"bin/{name}", f"#!/bin/sh\n{script}\n")
        (self.directory / "bin" / name).chmod(0o755)

    def play(self, variables, code=0, before=":"):
        self.write("variables.json", json.dumps(variables))
        home = str(self.directory / "home")
        script = (f"{NETWORK}; {FILES}; PATH=$PWD/bin:$PATH; {before}; "
                  "ansible-playbook -vvv -i hosts -e @variables.json deploy.yml")
        done = subprocess.run(
            ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "sh", "-ec", script],
            cwd=self.directory, text=True, input="",
            env={**os.environ, "ANSIBLE_ROLES_PATH": str(ANSIBLE / "roles"), "ANSIBLE_HOME": home,
                 "ANSIBLE_LIBRARY": str(ANSIBLE / "roles/ceilometer_ha/library"), "ANSIBLE_REMOTE_TEMP": home,
                 "LC_ALL": "C.UTF-8"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(done.returncode, code, done.stdout)
        return done.stdout


class Plays(PlayTest):
    def test_a_hundred_nodes_take_five_batches(self):
        shutil.copy(ANSIBLE / "deploy.yml", self.directory)
        self.write("hosts", "[control]\nctl\n[compute]\nnode-[1:100]\n")
        task = {"debug": {"msg": "batch of {{ ansible_play_batch | length }}."}, "run_once": True,
                "when": "inventory_hostname != 'ctl'"}
        self.write("roles/ceilometer_ha/tasks/main.yml", json.dumps([task]))
        sizes = [int(it.partition(".")[0]) for it in self.play({}).split('"msg": "batch of ')[1:]]
        self.assertEqual(sizes, [1, 25, 25, 25, 24])

    def test_first_installation_is_refused_while_a_controller_is_off(self):
        self.write("hosts", HOSTS)
        role = {"role": "ceilometer_ha", "ceilometer_ha_stage": "prepare"}
        self.write("deploy.yml", json.dumps([{"hosts": "control", "gather_facts": False, "roles": [role]}]))
        self.assertIn("a first installation needs every controller", self.play({}, code=2))

    def test_configuration_follows_the_inventory_while_a_controller_is_off(self):
        self.write("hosts", HOSTS)
        self.write("config/cinder/east.conf", "[global]\nmon_host = {{ monitor }}\n")
        self.write("config/cinder/cinder-volume/east.conf", "[client]\n")
        self.write("config/cinder/cinder-volume.conf", "[DEFAULT]\n")
        template = ANSIBLE / "roles/ceilometer_ha/templates/ceilometer_ha.conf.j2"
        results = "{{ [ceilometer_ha_ceph_texts, ceilometer_ha_dnf_repositories, groups.ceilometer_ha_skipped] }}"
        tasks = [{"template": {"src": str(template), "dest": "written.conf"}},
                 {"copy": {"content": results, "dest": "results.json"}},
                 {"copy": {"content": "{{ ceilometer_ha_database_servers | join }}", "dest": "proxy"},
                  "vars": {"enable_proxysql": False}}]
        role = {"role": "ceilometer_ha", "ceilometer_ha_stage": "prepare", "ceilometer_ha_state": "absent"}
        self.write("deploy.yml", json.dumps([{
            "hosts": "control", "gather_facts": False, "any_errors_fatal": True, "roles": [role],
            "tasks": [{"block": tasks, "when": "inventory_hostname == 'on'"}]}]))
        self.play({"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                   "kolla_internal_vip_address": "192.0.2.250", "nova_instance_datadir_volume": "/var/lib/nova-nfs",
                   "cinder_backend_ceph": "yes", "monitor": "198.51.100.10", "ceilometer_ha_force": True,
                   "node_config_directory": "/srv/kolla",
                   "ceilometer_ha_options": {"compute": {"host_tags": "rack:r1, control:false"}}})

        written = configparser.RawConfigParser()
        written.read(self.directory / "written.conf")
        self.assertEqual(written["publisher"]["collectors"], "192.0.2.1")
        self.assertIn("@192.0.2.1:3306/", written["database"]["connection"])
        self.assertEqual(written["compute"]["host_tags"], "rack:r1, control:false, storage:true")
        self.assertEqual(written["compute"]["container_mounts"], "/var/lib/nova-nfs:/var/lib/nova")
        self.assertEqual(written["compute"]["nova_config_files"], "/srv/kolla/nova-compute/nova.conf")
        self.assertEqual((self.directory / "proxy").read_text(), "192.0.2.250:3306")
        texts, repositories, skipped = json.loads((self.directory / "results.json").read_text())
        self.assertEqual({name: it.split() for name, it in texts.items()},
                         {"east.conf": ["[global]", "mon_host", "=", "198.51.100.10", "[client]"]})
        self.assertEqual((repositories, skipped), (["highavailability"], ["off"]))

    def test_named_volume_and_ceph_addresses_are_found(self):
        self.write("hosts", HOSTS)
        self.write("host_vars/on", "ceilometer_ha_ceph_addresses: ['fd00::1']")
        self.write("disk/nova_compute/_data/instances/locks", "")
        (self.directory / "volumes").symlink_to("disk")
        results = "{{ [ceilometer_ha_own.nova_mounts, ceilometer_ha_ceph_level_keys.values() | list] }}"
        role = {"role": "ceilometer_ha", "ceilometer_ha_stage": "prepare", "ceilometer_ha_state": "absent"}
        self.write("deploy.yml", json.dumps([{"hosts": "compute", "gather_facts": False, "roles": [role],
                                              "tasks": [{"copy": {"content": results, "dest": "results.json"}}]}]))
        self.play({"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                   "kolla_internal_vip_address": "192.0.2.250", "docker_runtime_directory": str(self.directory),
                   "ceilometer_ha_force": True,
                   "nova_extra_volumes": ["/etc/a:/etc/a:ro", "", "/nfs:/var/lib/nova/instances/:shared"]})
        mounts, keys = json.loads((self.directory / "results.json").read_text())
        self.assertEqual(mounts, [f"{self.directory}/disk/nova_compute/_data:/var/lib/nova",
                                  "/nfs:/var/lib/nova/instances"])
        self.assertEqual(keys, [{"addresses": ["fd00::1"], "ignore_addresses": []}])


def role_tasks(name: str, **variables: object) -> dict[str, object]:
    return {"include_role": {"name": "ceilometer_ha", "tasks_from": name}, "vars": variables}


class Listener(PlayTest):
    def test_someone_must_be_told_outside_observe_mode(self) -> None:
        self.write("hosts", "[control]\non ansible_connection=local ansible_python_interpreter=/usr/bin/python3\n")
        self.write("ceilometer-ha-common_1_all.deb", "")
        cases: list[tuple[str, dict[str, object], bool]] = [
            ("observe", {}, True), ("auto", {}, False), ("observe", {"cluster_modes": "east:approve"}, False),
            ("approve", {"mail_to": None, "webhook_url_file": "", "prometheus_alerts": "False"}, False),
            ("auto", {"mail_to": "oncall@example.org"}, True), ("auto", {"webhook_url_file": "decider/url"}, True),
            ("auto", {"prometheus_alerts": True}, True)]
        tasks = [{"block": [role_tasks("check_present", ceilometer_ha_mode=mode,
                                       ceilometer_ha_options={"decider": options})],
                  "rescue": [{"copy": {"content": "{{ ansible_failed_result.msg }}", "dest": f"refusal-{number}"}}]}
                 for number, (mode, options, _) in enumerate(cases)]
        self.write("deploy.yml", json.dumps([{"hosts": "on", "gather_facts": False,
                                              "tasks": [role_tasks("inspect"), *tasks]}]))
        self.play({"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                   "enable_prometheus": "yes", "ceilometer_ha_packages": str(self.directory),
                   "ceilometer_ha_decider_files": ["clouds.yaml", "fence_devices.yaml"]})
        for number, (mode, options, is_accepted) in enumerate(cases):
            refusal = self.directory / f"refusal-{number}"
            self.assertEqual(not refusal.exists(), is_accepted, (mode, options))
            if not is_accepted:
                self.assertIn("nobody would be told", refusal.read_text())


class Keys(PlayTest):
    """All hosts share one /etc, which holds an installation without keys."""
    CONFIG = "etc/ceilometer/ceilometer_ha.conf"

    def setUp(self) -> None:
        super().setUp()
        self.write(self.CONFIG, "[publisher]\ntelemetry_secret = old\n")
        self.write("etc/group", Path("/etc/group").read_text() + "ceilometer-ha:x:64101:\n")

    def deploy(self, controllers: str, computes: str) -> tuple[str, str]:
        """Returns the controller's configuration while the nodes are deployed, and at the end of the run."""
        self.write("hosts", f"[control]\n{controllers}\n[compute]\n{computes}\n")
        self.write("host_vars/off", "{ansible_connection: ssh, ansible_host: 127.0.0.1}")
        self.write("group_vars/all", "{ansible_connection: local, ansible_python_interpreter: /usr/bin/python3}")
        save = {"copy": {"src": f"/{self.CONFIG}", "dest": "meanwhile"}}
        self.write("deploy.yml", json.dumps([
            {"hosts": "all", "gather_facts": False, "tasks": [role_tasks("inspect")]},
            {"hosts": "ctl", "gather_facts": False,
             "tasks": [role_tasks("options"), save, role_tasks("main", ceilometer_ha_stage="finish")]}]))
        self.play({})
        return (self.directory / "meanwhile").read_text(), (self.directory / self.CONFIG).read_text()

    def test_keys_are_required_only_after_a_run_has_reached_every_host(self) -> None:
        _, config = self.deploy("ctl\noff", "node")
        self.assertNotIn("host_key", config)

        _, config = self.deploy("ctl", "node\noff")
        self.assertIn("host_keys_file", config)
        self.assertNotIn("require_proof", config)

        meanwhile, config = self.deploy("ctl", "node")
        self.assertNotIn("require_proof", meanwhile)
        self.assertIn("require_proof = true", config)
        self.assertIn("restart ceilometer-collector-ha", (self.directory / "systemctl.log").read_text())

        self.assertEqual(self.deploy("ctl", "node\noff"), (config, config))


class Broker(PlayTest):
    """RabbitMQ is real. A script stands for its container, which is stopped on the first member."""
    PROGRAMS = "/usr/lib/rabbitmq/bin"
    RABBITMQ = ("export HOME=$PWD RABBITMQ_NODENAME=rabbit@localhost RABBITMQ_MNESIA_BASE=$PWD/data RABBITMQ_LOGS=- "
                "RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins RABBITMQ_PID_FILE=$PWD/pid; "
                f"{PROGRAMS}/rabbitmq-server >rabbitmq.log 2>&1 & {PROGRAMS}/rabbitmqctl wait --timeout 120 $PWD/pid")
    RIGHTS = {"configure": "^$", "write": "^$", "read": r"^compute(-alt)?\."}
    URLS = "etc/ceilometer/decider/nova_transport_url"

    def setUp(self) -> None:
        super().setUp()
        members = []
        for name in "abcd":
            self.write_program(f"python-{name}", f'MEMBER={name} exec /usr/bin/python3 "$@"')
            python = self.directory / f"bin/python-{name}"
            members.append(f"{name} ansible_connection=local ansible_python_interpreter={python}")
        self.write("hosts", "\n".join(["[rabbitmq]", *members, "[control]", "a", "[compute]", "node-1",
                                       "node-2 nova_cell_name=east"]))
        self.write("etc/group", Path("/etc/group").read_text() + "compute-ha-decider:x:64102:\n")
        (self.directory / self.URLS).parent.mkdir(parents=True)
        self.write_program("docker", f"""echo "$MEMBER $*" >>{self.directory}/docker.log
            [ $MEMBER != a ] || {{ echo "container rabbitmq is not running" >&2; exit 1; }}
            shift 4; exec {self.PROGRAMS}/rabbitmqctl "$@" """)

    def deploy(self, tasks: list[dict], code: int = 0, before: str = ":", **variables: object) -> str:
        self.write("deploy.yml", json.dumps([{"hosts": "a", "gather_facts": False,
                                              "tasks": [role_tasks("inspect"), *tasks]}]))
        return self.play({"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                          "kolla_internal_vip_address": "192.0.2.250", "ceilometer_ha_deciders": ["a"], **variables},
                         code, before)

    def rabbitmqctl(self, *lines: str) -> dict[str, object]:
        return {"shell": " && ".join(f"{self.PROGRAMS}/rabbitmqctl --quiet {line}" for line in lines),
                "args": {"chdir": str(self.directory)}}

    def test_the_account_is_created_kept_repaired_and_deleted(self) -> None:
        update = role_tasks("broker")
        printed = self.deploy([
            self.rabbitmqctl("add_vhost nova_east", "add_vhost other"), update, update,
            self.rabbitmqctl("change_password ceilometer_ha other", "set_user_tags ceilometer_ha administrator",
                             "set_permissions ceilometer_ha . . .", "set_permissions -p other ceilometer_ha . . .",
                             # The rights that release 0.8 granted.
                             r"set_permissions -p nova_east ceilometer_ha '^compute(-alt)?\.' '^$' '^$'"),
            update,
            self.rabbitmqctl("authenticate_user ceilometer_ha <config/ceilometer-ha/broker_password",
                             "list_users --formatter=json >users",
                             "list_user_permissions ceilometer_ha --formatter=json >permissions"),
            role_tasks("broker", ceilometer_ha_state="absent"), self.rabbitmqctl("list_users >left")],
            before=self.RABBITMQ)

        self.assertIn({"user": "ceilometer_ha", "tags": []}, json.loads((self.directory / "users").read_text()))
        self.assertCountEqual(json.loads((self.directory / "permissions").read_text()), [
            {"vhost": vhost, **self.RIGHTS} for vhost in ("/", "nova_east")])
        self.assertNotIn("ceilometer_ha", (self.directory / "left").read_text())
        calls = (self.directory / "docker.log").read_text()
        self.assertEqual({line[0] for line in calls.splitlines()}, {"a", "b"})
        self.assertEqual([calls.count(word) for word in ("add_user", "change_password", "set_permissions")], [1, 1, 4])
        password = (self.directory / "config/ceilometer-ha/broker_password").read_text().strip()
        self.assertNotIn(password, printed + calls)
        self.assertEqual((self.directory / self.URLS).read_text().splitlines()[1:], [
            f"rabbit://ceilometer_ha:{password}@192.0.2.1:5672/{vhost}" for vhost in ("/", "nova_east")])
        status = (self.directory / self.URLS).stat()
        self.assertEqual((status.st_gid, status.st_mode & 0o777), (64102, 0o640))
        self.assertEqual((self.directory / "systemctl.log").read_text().count("reload compute-ha-decider"), 1)

    def test_a_broker_with_tls_is_verified_with_the_clouds_ca(self) -> None:
        self.write("certificates/ca/root.crt", "the certificate\n")
        self.write_program("docker", "echo []")
        self.deploy([role_tasks("broker")], rabbitmq_enable_tls="yes")
        self.assertIn("@192.0.2.1:5671//?ssl=true&ssl_ca_file=/etc/ceilometer/decider/broker_ca.pem\n",
                      (self.directory / self.URLS).read_text())
        self.assertEqual((self.directory / self.URLS).with_name("broker_ca.pem").read_text(), "the certificate\n")

    def test_a_broker_that_is_off_is_named_as_left_behind(self) -> None:
        self.write("hosts", (self.directory / "hosts").read_text() + "\n[elsewhere]\noff ansible_host=127.0.0.1\n")
        printed = self.deploy([role_tasks("finish")], om_rpc_group="elsewhere", ceilometer_ha_state="absent")
        self.assertIn("RabbitMQ on off, which did not answer. Revoke it with: rabbitmqctl delete_user", printed)

    def test_an_unverified_broker_is_a_fault_only_with_an_account(self) -> None:
        finding = {"reason": "broker_unverified", "message": "its queue was not found", "remedy": "check the URL"}
        row = {"host": "node-1", "mode": "auto", "findings": [finding], "instances": []}
        report = {"source": "leader", "warning": None, "hosts": [row], "summary": {"instances": {}}, "findings": []}
        self.write_program("compute-ha", f"echo '{json.dumps(report)}'")
        printed = self.deploy([role_tasks("protection")], ceilometer_ha_mode="auto", enable_rabbitmq="no",
                              ceilometer_ha_node_names=["node-1"])
        self.assertIn("and set ceilometer_ha_nova_transport_urls", printed)
        check = {"ceilometer_ha_protection": {"hosts": ["node-1"], "has_broker": True, "timeout": 0}}
        self.assertIn("node-1: its queue was not found; check the URL", self.deploy([check], code=2))

    def test_a_broker_without_a_running_member_stops_the_run(self) -> None:
        printed = self.deploy([role_tasks("broker")], code=2, om_rpc_group="control")
        self.assertIn("a: `rabbitmqctl list_users` failed: container rabbitmq is not running", printed)
        self.assertFalse((self.directory / self.URLS).exists())

    def test_given_urls_are_installed_as_they_are_and_read_back_without_their_login(self) -> None:
        urls = ["rabbit://u:s3cret@mq-1:5671,u:s3cret@[2001:db8::1]:5671//?ssl=true", "rabbit://u:s3cret@mq-2:1/east"]
        save = {"copy": {"content": "{{ ceilometer_ha_own.settings.brokers }}", "dest": "brokers.json"}}
        printed = self.deploy([role_tasks("broker"), role_tasks("inspect"), save],
                              ceilometer_ha_nova_transport_urls=urls)
        self.assertEqual((self.directory / self.URLS).read_text().splitlines()[1:], urls)
        self.assertEqual(json.loads((self.directory / "brokers.json").read_text()), [
            {"servers": ["mq-1:5671", "[2001:db8::1]:5671"], "vhost": "/"}, {"servers": ["mq-2:1"], "vhost": "east"}])
        self.assertNotIn("s3cret", printed)
        self.assertFalse((self.directory / "docker.log").exists())
