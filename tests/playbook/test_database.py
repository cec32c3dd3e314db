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
    MARIADB = ("mariadb-install-db --no-defaults --datadir=$PWD/data --auth-root-authentication-method=normal "
               "--skip-test-db >mariadb.log 2>&1; "
               "mariadbd --no-defaults --user=root --datadir=$PWD/data --socket=$PWD/socket --skip-name-resolve "
               "--ssl-cert=$PWD/server.crt --ssl-key=$PWD/server.key --init-file=$PWD/init.sql >>mariadb.log 2>&1 & "
               "timeout 120 sh -c 'until mariadb-admin --socket=socket ping; do sleep 0.1; done' >>mariadb.log 2>&1")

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
        self.write("init.sql", "CREATE USER admin IDENTIFIED BY 's3cret'; GRANT ALL ON *.* TO admin WITH GRANT OPTION;")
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
