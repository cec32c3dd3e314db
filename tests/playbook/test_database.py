"""Runs the playbook's checks of the database servers. Needs root."""
import json
import subprocess

from test_defaults import PROGRAMS
from test_plays import PlayTest, role_tasks

LOCAL = "ansible_connection=local ansible_python_interpreter=/usr/bin/python3"


class DatabaseTest(PlayTest):
    def setUp(self) -> None:
        super().setUp()
        self.write("hosts", f"[control]\non {LOCAL}\n[mariadb]\non\n")

    def attempt(self, name: str, **variables: object) -> dict[str, object]:
        """Returns a task that runs the checks, and saves their failure under this name."""
        return {"block": [role_tasks("check_database", **variables)],
                "rescue": [{"copy": {"content": "{{ ansible_failed_result | to_json }}", "dest": f"refusal-{name}"}}]}

    def refusals(self) -> dict[str, str]:
        return {path.name.removeprefix("refusal-"): path.read_text() for path in self.directory.glob("refusal-*")}

    def deploy(self, tasks: list[dict[str, object]], before: str = ":", **variables: object) -> str:
        self.write("deploy.yml", json.dumps([{"hosts": "on", "gather_facts": False,
                                              "tasks": [role_tasks("inspect"), *tasks]}]))
        return self.play(variables, before=before)

    def kolla(self) -> dict[str, object]:
        return {"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                "kolla_internal_vip_address": "192.0.2.250"}


class Tls(DatabaseTest):
    """MariaDB is real. As from `kolla-ansible certificates`, its certificate names only its address."""
    MARIADB = ("mariadb-install-db --no-defaults --datadir=$PWD/data --skip-test-db; "
               "mariadbd --no-defaults --user=root --datadir=$PWD/data --socket=$PWD/socket --skip-name-resolve "
               "--ssl-cert=$PWD/server.crt --ssl-key=$PWD/server.key --init-file=$PWD/init.sql & "
               "until [ -S socket ]; do kill -0 $!; sleep 0.1; done")

    def certificate(self, name: str, *arguments: str) -> None:
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-subj", f"/OU={name[-4:]}",
                        "-keyout", f"{name}.key", "-out", f"{name}.crt", *arguments],
                       cwd=self.directory, check=True, capture_output=True)

    def test_the_members_certificate_is_verified_where_kolla_ansible_gives_them_one(self) -> None:
        (self.directory / "certificates/ca").mkdir(parents=True)
        self.certificate("certificates/ca/root")
        self.certificate("other")
        self.certificate("server", "-CA", "certificates/ca/root.crt", "-CAkey", "certificates/ca/root.key",
                         "-addext", "subjectAltName=IP:192.0.2.1", "-addext", "basicConstraints=CA:FALSE")
        self.write("init.sql", "GRANT ALL ON *.* TO admin IDENTIFIED BY 's3cret' WITH GRANT OPTION;\n")
        self.write("etc/group", "root:x:0:\nceilometer-ha:x:64101:\ncompute-ha-decider:x:64102:\n")
        self.write("etc/passwd", "root:x:0:0::/root:/bin/sh\nceilometer-ha:x:64101:64101::/:/bin/false\n")
        self.write("etc/kolla/mariadb/galera.cnf", "[mysqld]\n")
        (self.directory / "etc/ceilometer/decider").mkdir(parents=True)
        self.write_program("compute-ha", f'exec {PROGRAMS}/compute-ha "$@"')
        other_ca = [str(self.directory / "other.crt")]
        install = [role_tasks("configure"), role_tasks("accounts")]
        forged = {"block": [role_tasks("configure", ceilometer_ha_ca_files=other_ca), role_tasks("accounts")],
                  "rescue": [{"copy": {"content": "{{ ansible_failed_result.msg }}", "dest": "refusal-program"}}]}
        self.deploy([
            self.attempt("right"), self.attempt("off", database_port=3307),
            self.attempt("ca", ceilometer_ha_ca_files=other_ca), self.attempt("system", ceilometer_ha_ca_files=[]),
            self.attempt("address", enable_proxysql="no", database_enable_tls_internal="yes",
                         database_address="127.0.0.1"),
            self.attempt("declined", ceilometer_ha_ca_files=other_ca, kolla_verify_tls_backend="no"),
            self.attempt("plain", ceilometer_ha_ca_files=other_ca, database_enable_tls_backend="no"),
            *install, forged],
            before=self.MARIADB, kolla_enable_tls_backend="yes", database_user="admin", database_password="s3cret",
            **self.kolla())

        refusals = self.refusals()
        self.assertCountEqual(refusals, ["ca", "system", "address", "program"], refusals)
        self.assertIn("192.0.2.1:3306: unable to get local issuer certificate", refusals["ca"])
        self.assertIn("IP address mismatch", refusals["address"])
        self.assertIn("UnknownIssuer", refusals["program"])
        for name in "ceilometer_ha.conf", "collector/database_connection", "decider/database_connection":
            self.assertIn("@192.0.2.1:3306/ceilometer_ha?ssl_ca=/etc/ceilometer/database_ca.pem",
                          (self.directory / "etc/ceilometer" / name).read_text())


class Disk(DatabaseTest):
    """The database's disk is a tmpfs, which takes no memory while it is empty."""
    DISK = "mkdir -p /run/db; mount -t tmpfs -o size=30000000000 db /run/db"
    GALERA = "[client]\n[mysqld]\nlog_bin = mysql-bin\nexpire_logs_days = 14\ndatadir = /var/lib/mysql/\n{}\n[sst]\n"

    def test_kolla_ansibles_members_need_the_room_for_their_retention(self) -> None:
        self.write("hosts", f"[control]\non {LOCAL}\n[mariadb]\ndb {LOCAL}\n")
        self.write("broker.yaml", "- udp://?format=compact\n- notifier://\n")

        def case(name: str, nodes: int, line: str = "", **variables: object) -> dict[str, object]:
            configure = {"copy": {"content": self.GALERA.format(line), "dest": "/etc/kolla/mariadb/galera.cnf"}}
            computes = [f"node-{number}" for number in range(nodes)]
            return {"block": [configure, self.attempt(name, ceilometer_ha_computes=computes, **variables)]}

        data = "/run/db/volumes/mariadb/_data"
        full_log = {"shell": f"mkdir -p {data}; truncate --size=60G {data}/mysql-bin.000001"}
        installed = {"shell": f"mkdir {data}/ceilometer_ha; touch --date='1 year ago' {data}/ceilometer_ha/db.opt"}
        (self.directory / "etc/kolla/mariadb").mkdir(parents=True)
        self.deploy([
            case("small", 9, ceilometer_ha_pipeline=str(self.directory / "broker.yaml")), case("large", 99),
            case("unchanged", 9, ceilometer_ha_options={"database": {"history_interval": 0}}),
            case("one day", 99, "binlog_expire_logs_seconds = 86400"),
            case("limited", 99, "max-binlog-total-size=9G"), case("forever", 0, "binlog_expire_logs_seconds = 0"),
            case("forced", 99, ceilometer_ha_force=True), full_log, case("openstack's log", 99),
            installed, case("our log", 99)],
            before=self.DISK, docker_runtime_directory="/run/db", **self.kolla())

        refusals = self.refusals()
        self.assertCountEqual(refusals, ["large", "unchanged", "forever", "openstack's log"], refusals)
        self.assertIn("of 100 hosts would take another 75.0 GB, but /run/db has 30.0 GB free", refusals["large"])
        self.assertIn("neither an expiry nor a size limit", refusals["forever"])

    def test_another_server_is_found_by_its_name_and_asked_for_its_options(self) -> None:
        self.write("hosts", f"[controllers]\non {LOCAL}\n[mariadb]\ndb {LOCAL}\n")

        def configure(text: str) -> dict[str, object]:
            return {"copy": {"content": f"[mysqld]\ndatadir = /run\n{text}\n", "dest": "/etc/my.cnf"}}

        printed = self.deploy([
            configure(""), self.attempt("no log"),
            configure("log-bin = /run/db/log\nexpire_logs_days = 28"), self.attempt("log")],
            before=f"{self.DISK}; mount -t tmpfs none /etc/mysql",
            ceilometer_ha_database_servers=["db:3307", "[2001:db8::5]"])
        refusals = self.refusals()
        self.assertCountEqual(refusals, ["log"], refusals)
        self.assertIn("another 41.0 GB, but /run/db has 30.0 GB free", refusals["log"])
        self.assertIn("The free space of [2001:db8::5] was not checked", printed)
