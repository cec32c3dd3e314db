---
# Under kolla-ansible, set these in globals.yml. Their defaults then come from its variables; see vars/main.yml.

# observe, approve or auto. A run that does not set it keeps the installed mode. Outside observe mode,
# ceilometer_ha_options.decider needs mail_to, webhook_url_file or prometheus_alerts.
ceilometer_ha_mode: "{{ ceilometer_ha_fleet.settings.mode | default('observe') }}"

# Options for ceilometer_ha.conf, by section. They override what the role derives. Each host gets only those that its
# programs read.
ceilometer_ha_options: {}

# Directory on the Ansible control node with your list of BMCs and the generated secrets. Back it up.
ceilometer_ha_directory: "{{ ceilometer_ha_kolla_config ~ '/ceilometer-ha' if ceilometer_ha_is_kolla else inventory_dir }}"

# Directory on the control node with the packages of one version. Change it to upgrade.
ceilometer_ha_packages: "{{ playbook_dir ~ ('/..' if (playbook_dir ~ '/../SHA256SUMS') is file else '/../../target/packages') }}"

# The BMCs, in any format that `compute-ha import-devices` reads, and its further arguments. The file may be encrypted
# with ansible-vault. Without it, no devices are imported.
ceilometer_ha_bmcs: >-
  {{ ['csv', 'yaml', 'yml', 'json', 'xml'] | map('regex_replace', '^', ceilometer_ha_directory ~ '/bmcs.') | select('file') | first | default('') }}
ceilometer_ha_bmc_arguments: []

# An administrator's clouds.yaml and its entry, from which the decider's own credential is made. It stays on no host.
# The further arguments of `compute-ha setup` can be [--rotate] for one run. With [--ceph-conf, /etc/ceph/ceph.conf] it
# also creates the decider's Ceph user; the first controller then needs an administrator's keyring.
ceilometer_ha_admin_file: "{{ CONFIG_DIR ~ '/clouds.yaml' if ceilometer_ha_is_kolla else ceilometer_ha_directory ~ '/admin-clouds.yaml' }}"
ceilometer_ha_admin_cloud: "{{ 'kolla-admin-internal' if ceilometer_ha_is_kolla else '' }}"
ceilometer_ha_setup_arguments: []

# Files on the control node with the CA certificates of the cloud's APIs. A cacert in clouds.yaml takes precedence.
ceilometer_ha_ca_files: >-
  {{ query('ansible.builtin.fileglob', ceilometer_ha_kolla_ca ~ '/*.crt') | sort if ceilometer_ha_is_kolla and ceilometer_ha_kolla_ca is directory else [] }}

# The deciders' login at the RPC broker of each of Nova's cells, as rabbit://USER:PASSWORD@HOST:PORT[,...]/VHOST, with
# which they purge a fenced host's queues. The account can read the requests that are queued for compute hosts, with
# their tokens. If the list is empty, the role creates it on the brokers that kolla-ansible has deployed, and verifies
# their TLS certificates with these files of the control node.
ceilometer_ha_nova_transport_urls: []
ceilometer_ha_broker_ca_files: "{{ ceilometer_ha_ca_files }}"

# Further directories on a node that stand for libvirt's /etc/libvirt/qemu. The autostart flags of Nova's domains in them
# are cleared at boot. The role finds the usual one and kolla-ansible's by itself.
ceilometer_ha_libvirt_directories: []

# Ceph configuration files on the control node. Every compute node probes their monitors, also while it has no guests.
# They are written to /etc/ceilometer/ceph, beside any files of your own.
ceilometer_ha_ceph_configs: "{{ ceilometer_ha_kolla_ceph_configs if ceilometer_ha_is_kolla and cinder_backend_ceph | default(false) | bool else [] }}"

# The decider's Ceph key on the control node, unless --ceph-conf creates it. A run without either prints the command that
# makes it. The monitors come from a ceph.conf beside it, or else from the only cluster in ceilometer_ha_ceph_configs.
ceilometer_ha_ceph_keyring: "{{ ceilometer_ha_directory }}/ceph.client.compute-ha.keyring"

# Whether each host's last fence level is the Ceph blocklist, which needs no BMC. "auto" adds it if that key exists, or if
# a new installation has a Ceph login, and otherwise keeps what is installed.
ceilometer_ha_ceph_fence: auto

# The keys `addresses` and `ignore_addresses` of a node's Ceph level, as host variables. They are needed only if the
# level fails its check, since each agent reports from where it reaches the monitors.
ceilometer_ha_ceph_addresses: []
ceilometer_ha_ceph_ignore_addresses: []

# Compute nodes that are fenced by the Ceph blocklist alone. Read its limits in docs/guide/fence-devices.md first.
ceilometer_ha_hosts_without_bmc: []

# The inventory groups whose compute nodes get the tags control:true and storage:true, for the gate converged_role. A
# node with a Ceph monitor or OSD gets storage:true in any case.
ceilometer_ha_control_groups: [controllers, control, mariadb, rabbitmq]
ceilometer_ha_storage_groups: [storage, mons, osds, ceph-mon, ceph-osd]

# Takes each node's cluster from Nova: "zone", "aggregate", or "aggregate --key KEY". Empty leaves it unset.
ceilometer_ha_clusters_from: ""

# The MariaDB or MySQL servers as HOST[:PORT], on which the role creates a database and three accounts. It creates
# nothing if the list is empty or ceilometer_ha_options names a connection. The parameters end each URL, as in
# ?ssl_ca=/etc/ssl/certs/ca-certificates.crt. Where kolla-ansible gives its servers a certificate, the default verifies
# it with ceilometer_ha_ca_files and the system's CAs.
ceilometer_ha_database_servers: "{{ ceilometer_ha_kolla_database_servers if ceilometer_ha_is_kolla else [] }}"
ceilometer_ha_database_admin_user: "{{ database_user | default('root') }}"
ceilometer_ha_database_admin_password: "{{ database_password | default('') }}"
ceilometer_ha_database_name: ceilometer_ha
ceilometer_ha_database_parameters: "{{ ceilometer_ha_kolla_database_parameters if ceilometer_ha_uses_kolla_database | bool else '' }}"

# Whether each host gets a key of its own. A host without one is fenced only with approval. An installation that lacks
# keys gets them from the first run that reaches every controller, since a collector rejects keys that it does not know.
ceilometer_ha_host_keys: "{{ not ceilometer_ha_fleet.lacks_keys or ceilometer_ha_controllers is subset(ceilometer_ha_reached) }}"

# The controller's interfaces that receive readings, besides kolla's api_interface or the one with the default route.
# With "auto", each host also uses one private subnet that it shares with all controllers, preferably that of its
# storage, so that readings survive the loss of either network. [] uses a single network.
ceilometer_ha_further_interfaces: auto

# Directory on the control node that receives Prometheus's alert rules and scrape targets. If it is set, the daemons
# serve their metrics on the host's address instead of loopback.
ceilometer_ha_prometheus_directory: >-
  {{ ceilometer_ha_kolla_config ~ '/prometheus' if ceilometer_ha_is_kolla and enable_prometheus | default(false) | bool else '' }}

# Where your operators' browsers find the manual's directory `docs`. Each alert's `runbook` begins with this.
ceilometer_ha_manual_url: file:///usr/share/doc/ceilometer-ha-common/docs

# Directory on the control node that receives the Grafana dashboard.
ceilometer_ha_grafana_directory: >-
  {{ ceilometer_ha_kolla_config ~ '/grafana/dashboards'
     if ceilometer_ha_is_kolla and enable_grafana | default(false) | bool and ceilometer_ha_prometheus_directory | length > 0 else '' }}

# The dashboard's certificate chain and key in one PEM file on the control node. If it exists, the dashboard serves HTTPS
# on port 8780 of each controller's address, with one token for all. The token is generated once into a file.
ceilometer_ha_dashboard_certificate: "{{ ceilometer_ha_directory }}/dashboard.pem"
ceilometer_ha_dashboard_token: >-
  {{ lookup('ansible.builtin.password', ceilometer_ha_directory ~ '/dashboard_token', length=48, chars=['hexdigits']) }}

# Programs to install on a host. Each has a package and a systemd unit of the same name.
ceilometer_ha_programs: >-
  {{ ['ceilometer-collector-ha', 'compute-ha', 'compute-ha-decider'] if inventory_hostname in ceilometer_ha_controllers
     else ['ceilometer-polling-ha'] }}

# Whether hosts with a collector also ping the compute nodes. This adds the agent to them.
ceilometer_ha_external_probes: true

# Optional pipeline_ha.yaml that replaces the packaged one.
# ceilometer_ha_pipeline: "{{ inventory_dir }}/pipeline_ha.yaml"

# Files to copy into /etc/ceilometer/decider on hosts with compute-ha-decider, such as password files. A clouds.yaml or
# fence_devices.yaml here replaces the generated one. They may be encrypted with ansible-vault.
ceilometer_ha_decider_files: []

# Packages installed for fencing. Add snmp or openssh-client for fence agents that need them. Where the agents are
# packaged one by one, imported BMCs get only theirs, because all of them need many cloud SDKs.
ceilometer_ha_fence_packages: >-
  {{ ['ipmitool'] + (['fence-agents'] if ansible_facts.distribution_release in ['bookworm', 'noble']
                     else ['fence-agents-ipmilan', 'fence-agents-redfish'] if ceilometer_ha_makes_devices
                     else ['fence-agents' if ansible_facts.os_family == 'Debian' else 'fence-agents-all']) }}

# Repositories that dnf enables to install them. These are off by default on Rocky, CentOS Stream and RHEL.
ceilometer_ha_dnf_repositories: >-
  {{ ['rhel-' ~ ansible_facts.distribution_major_version ~ '-for-' ~ ansible_facts.architecture ~ '-highavailability-rpms'
      if ansible_facts.distribution == 'RedHat' else 'highavailability'] }}

# Secret that signs readings. Generated once into a file; you can supply it from a vault instead.
ceilometer_ha_secret: >-
  {{ lookup('ansible.builtin.password', ceilometer_ha_directory ~ '/telemetry_secret', length=48, chars=['hexdigits']) }}

# "absent" removes the packages. With ceilometer_ha_purge it also deletes configuration, state and the SQLite database.
ceilometer_ha_state: present
ceilometer_ha_purge: false

# Lets a removal proceed although incidents are open or unreadable, and an installation succeed although a failover would
# not, or although the database's disks lack the room for its binary log.
ceilometer_ha_force: false
