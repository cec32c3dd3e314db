---
ceilometer_ha_controllers: "{{ groups.controllers | default(groups.control | default([])) }}"
ceilometer_ha_computes: "{{ groups.computes | default(groups.compute | default([])) }}"

# kolla-ansible passes globals.yml and passwords.yml to a foreign playbook, but not its own defaults, which are
# therefore repeated here.
ceilometer_ha_is_kolla: "{{ kolla_action is defined }}"
ceilometer_ha_has_libvirt_container: "{{ ceilometer_ha_is_kolla | bool and enable_nova_libvirt_container | default(true) | bool }}"
ceilometer_ha_nova_volumes: >-
  {{ [nova_instance_datadir_volume | default('nova_compute' if ceilometer_ha_has_libvirt_container | bool else '/var/lib/nova') ~ ':/var/lib/nova']
     + nova_libvirt_extra_volumes | default(nova_extra_volumes | default(default_extra_volumes | default([]))) }}
ceilometer_ha_volumes_path: >-
  {{ docker_volumes_path | default(docker_runtime_directory | default('/var/lib/docker', true) ~ '/volumes')
     if kolla_container_engine | default('docker') == 'docker' else
     podman_volumes_path | default(docker_runtime_directory | default('/var/lib/containers', true) ~ '/storage/volumes') }}
ceilometer_ha_kolla_directory: "{{ node_config | default(CONFIG_DIR | default('/etc/kolla')) }}"
ceilometer_ha_kolla_config: "{{ node_custom_config | default(ceilometer_ha_kolla_directory ~ '/config') }}"
ceilometer_ha_kolla_ca: "{{ kolla_certificates_dir | default(ceilometer_ha_kolla_directory ~ '/certificates') }}/ca"
ceilometer_ha_kolla_ceph_configs: >-
  {{ query('ansible.builtin.fileglob', *([ceilometer_ha_kolla_config] | product(['/cinder', '/cinder/cinder-volume']) | map('join')
                                         | select('directory') | map('regex_replace', '$', '/*.conf') | list))
     | reject('search', '/cinder[^/]*$') | list }}

# The text of each cluster's configuration, by file name. As in kolla-ansible, files of one name are merged, and each is
# a template.
ceilometer_ha_ceph_texts: >-
  {%- set texts = {} -%}
  {%- for path in ceilometer_ha_ceph_configs -%}
  {%- set text = lookup('ansible.builtin.template', path, errors='ignore') or lookup('ansible.builtin.unvault', path) -%}
  {%- set _ = texts.update({path | basename: texts.get(path | basename, '') ~ text ~ '%c' % 10}) -%}
  {%- endfor -%}
  {{ texts }}

# Words that may be addresses of the storage, by which its network is recognized.
ceilometer_ha_storage_addresses: >-
  {{ (ceilometer_ha_ceph_texts.values() | join(' ') ~ ' ' ~ ceilometer_ha_options.compute.storage_server_address | default(''))
     | regex_findall('[0-9]+(?:[.][0-9]+){3}|[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:]+') }}

# The hosts whose addresses others need, but which --limit excludes.
ceilometer_ha_excluded_hosts: >-
  {{ (ceilometer_ha_controllers + groups.mariadb | default([]) + ceilometer_ha_brokers | flatten)
     | unique | reject('in', ansible_play_hosts_all) | list }}

# The hosts that this run changes, and whether those are all hosts.
ceilometer_ha_reached: "{{ ceilometer_ha_targets | select('in', ceilometer_ha_fleet.read) | list }}"
ceilometer_ha_is_complete: "{{ (ceilometer_ha_controllers + ceilometer_ha_computes) is subset(ceilometer_ha_reached) }}"
ceilometer_ha_node_names: >-
  {{ ceilometer_ha_reached | select('in', ceilometer_ha_computes) | map('extract', hostvars, ['ceilometer_ha_network', 'name']) | list }}
ceilometer_ha_controller_networks: "{{ ceilometer_ha_fleet.controllers | map('extract', hostvars, 'ceilometer_ha_network') | list }}"

# The source is the controller that issues keys and runs commands for the fleet. The coordinator is the host of this run
# that delegates to it, and whose variables apply.
ceilometer_ha_source: "{{ ceilometer_ha_fleet.source or inventory_hostname }}"
ceilometer_ha_coordinator: "{{ (ceilometer_ha_reached + ceilometer_ha_targets) | first }}"

# Whether the collectors reject the shared secret. In an installation that has accepted it, some agent may still need it.
ceilometer_ha_requires_keys: "{{ ceilometer_ha_fleet.settings.requires_keys | default(true) }}"

# The reachable controllers that run a decider after this run.
ceilometer_ha_deciders: >-
  {{ ceilometer_ha_fleet.deciders | reject('in', ceilometer_ha_targets) | list
     + ceilometer_ha_fleet.controllers | map('extract', hostvars) | selectattr('ceilometer_ha_deployed_units', 'defined')
       | selectattr('ceilometer_ha_deployed_units', 'contains', 'compute-ha-decider') | map(attribute='inventory_hostname') | list }}

# Removing all controllers uninstalls the product. An unreachable host is known only by its name in the inventory.
ceilometer_ha_uninstalls: "{{ ceilometer_ha_state == 'absent' and ceilometer_ha_controllers is subset(ceilometer_ha_targets) }}"
ceilometer_ha_removed: >-
  {{ ceilometer_ha_reached | map('extract', hostvars, ['ceilometer_ha_network', 'name']) | list
     + ceilometer_ha_targets | select('in', ceilometer_ha_fleet.skipped) | list if ceilometer_ha_state == 'absent' else [] }}

# ProxySQL admits only the users in its own files, and reads them only when it restarts. The daemons fail over between
# Galera's members by themselves, so they connect to those directly.
ceilometer_ha_has_proxysql: "{{ enable_proxysql | default(enable_mariadb | default(true)) | bool }}"
ceilometer_ha_kolla_database_servers: >-
  {{ ceilometer_ha_galera if ceilometer_ha_has_proxysql | bool
     else [database_address | default(kolla_internal_fqdn | default(kolla_internal_vip_address))
           | regex_replace('^([0-9a-fA-F]*:.*)$', '[\\1]') ~ ':' ~ database_port | default(3306)] }}
ceilometer_ha_galera_members: >-
  {{ groups.mariadb | default([]) | select('in', ceilometer_ha_fleet.read) | map('extract', hostvars)
     | selectattr('ceilometer_ha_is_in_default_shard') | map(attribute='inventory_hostname') | list }}
# While a member is unreachable, the installed list keeps its address and its place.
ceilometer_ha_galera: >-
  {{ ((ceilometer_ha_fleet.settings.database_servers | default([]) if groups.mariadb | default([]) | intersect(ceilometer_ha_fleet.skipped) else [])
      + ceilometer_ha_galera_members | map('extract', hostvars, 'ceilometer_ha_address')
        | map('regex_replace', '$', ':' ~ database_port | default(3306)) | list) | unique | list }}
ceilometer_ha_uses_kolla_database: >-
  {{ ceilometer_ha_is_kolla | bool and ceilometer_ha_database_servers == ceilometer_ha_kolla_database_servers }}

# "Backend" TLS is that of Galera's members, and "internal" TLS that of database_address.
ceilometer_ha_has_database_tls: >-
  {{ (database_enable_tls_backend | default(kolla_enable_tls_backend | default(false)) if ceilometer_ha_has_proxysql | bool
      else database_enable_tls_internal | default(false)) | bool }}
ceilometer_ha_kolla_database_parameters: >-
  {{ '' if not ceilometer_ha_has_database_tls | bool
     else '?ssl_mode=REQUIRED' if ceilometer_ha_has_proxysql | bool and not kolla_verify_tls_backend | default(true) | bool
     else '?ssl_ca=' ~ ceilometer_ha_database_ca_file if ceilometer_ha_ca_files | length > 0 else '?ssl_mode=VERIFY_IDENTITY' }}
ceilometer_ha_database_ca_file: /etc/ceilometer/database_ca.pem
ceilometer_ha_database_ca: "{{ query('ansible.builtin.file', *ceilometer_ha_ca_files) | join('%c' % 10) }}"

ceilometer_ha_has_own_broker_file: >-
  {{ 'nova_transport_url' in ceilometer_ha_given_files or ceilometer_ha_options.decider.nova_transport_url_file is defined }}
ceilometer_ha_makes_broker_account: >-
  {{ ceilometer_ha_is_kolla and ceilometer_ha_nova_transport_urls | length == 0 and not ceilometer_ha_has_own_broker_file | bool }}
ceilometer_ha_broker_user: ceilometer_ha
ceilometer_ha_broker_password: >-
  {{ lookup('ansible.builtin.password', ceilometer_ha_directory ~ '/broker_password', length=32, chars=['ascii_letters', 'digits']) }}
# The members of each RabbitMQ cluster. Cells can share one.
ceilometer_ha_brokers: "{{ ceilometer_ha_cells | map(attribute='members') | unique | list }}"
ceilometer_ha_missed_brokers: "{{ ceilometer_ha_brokers | reject('in', ceilometer_ha_updated_brokers | default([])) | list }}"
# Whether this run has given the deciders an account on every cell's broker.
ceilometer_ha_has_broker: >-
  {{ not ceilometer_ha_has_own_broker_file | bool
     and (ceilometer_ha_nova_transport_urls | length > 0 or ceilometer_ha_brokers | length > 0 and ceilometer_ha_missed_brokers | length == 0) }}

ceilometer_ha_kolla_nova_file: "{{ node_config_directory | default('/etc/kolla') }}/nova-compute/nova.conf"

# As in packaging/tmpfiles.d.
ceilometer_ha_usual_libvirt_directories:
  - /etc/libvirt/qemu
  - /var/lib/docker/volumes/nova_libvirt_qemu/_data
  - /var/lib/containers/storage/volumes/nova_libvirt_qemu/_data

ceilometer_ha_suffix: "{{ '_*.deb' if ansible_facts.os_family == 'Debian' else '-[0-9]*.rpm' }}"

# Whether the inventory asks for an agent on this host, as it does for compute nodes.
ceilometer_ha_has_own_agent: "{{ 'ceilometer-polling-ha' in ceilometer_ha_programs or inventory_hostname in ceilometer_ha_computes }}"

ceilometer_ha_is_observer: "{{ ceilometer_ha_external_probes | bool and 'ceilometer-collector-ha' in ceilometer_ha_programs }}"

ceilometer_ha_units: >-
  {{ (ceilometer_ha_programs + (['ceilometer-polling-ha'] if ceilometer_ha_has_own_agent or ceilometer_ha_is_observer else []))
     | unique }}

# The observer package keeps the agent from reporting as a compute node before its configuration is written.
ceilometer_ha_package_names: >-
  {{ (['ceilometer-ha-common'] + ceilometer_ha_units + (['compute-ha'] if 'compute-ha-decider' in ceilometer_ha_units else [])
      + (['ceilometer-ha-observer'] if ceilometer_ha_is_observer and not ceilometer_ha_has_own_agent else [])) | unique }}

# An observer's polling_namespaces.
ceilometer_ha_namespaces: >-
  {{ (((ceilometer_ha_options.DEFAULT.polling_namespaces | default('compute')).split(',') if ceilometer_ha_has_own_agent else [])
      + ['central']) | map('trim') | unique | join(', ') }}

ceilometer_ha_has_collector: "{{ 'ceilometer-collector-ha' in ceilometer_ha_programs }}"
ceilometer_ha_has_decider: "{{ 'compute-ha-decider' in ceilometer_ha_programs }}"
ceilometer_ha_given_files: "{{ ceilometer_ha_decider_files | map('basename') | list }}"

ceilometer_ha_makes_database: >-
  {{ ceilometer_ha_database_servers | length > 0
     and ceilometer_ha_options.database | default({}) | select('in', ['connection', 'connection_file']) | list | length == 0 }}
# Whether the collectors store every reading; see "Unchanged readings" in docs/reference/database.md.
ceilometer_ha_writes_unchanged: "{{ ceilometer_ha_options.database.history_interval | default(30) | float <= 1 }}"
ceilometer_ha_makes_credential: "{{ ceilometer_ha_admin_file is file and 'clouds.yaml' not in ceilometer_ha_given_files }}"
ceilometer_ha_makes_devices: >-
  {{ (ceilometer_ha_bmcs | length > 0 or ceilometer_ha_hosts_without_bmc | length > 0) and 'fence_devices.yaml' not in ceilometer_ha_given_files }}
ceilometer_ha_uses_libvirt_socket: >-
  {{ ceilometer_ha_is_kolla and ceilometer_ha_has_own_agent and ceilometer_ha_options.compute.libvirt_uri is not defined }}

# The address on which the daemons serve their metrics.
ceilometer_ha_listen: "{{ ceilometer_ha_address if ceilometer_ha_prometheus_directory | length > 0 else '127.0.0.1' }}"

ceilometer_ha_may_act: >-
  {{ (ceilometer_ha_options.decider.mode | default(ceilometer_ha_mode) ~ ceilometer_ha_options.decider.cluster_modes | default(''))
     is search('approve|auto') }}

# Whether the decider acts on this node. A cluster from Nova is known only in the node's own play, and until then the
# installed one stands in.
ceilometer_ha_acts_on_node: >-
  {{ ceilometer_ha_options.compute.cluster | default(ceilometer_ha_cluster)
     | default(ceilometer_ha_own.cluster | default('') if ceilometer_ha_clusters_from else '') | string
     | ceilometer_ha_mode_of(ceilometer_ha_options.decider.cluster_modes | default('', true),
                             ceilometer_ha_options.decider.mode | default(ceilometer_ha_mode)) != 'observe' }}

ceilometer_ha_serves_dashboard: "{{ 'compute-ha' in ceilometer_ha_units and ceilometer_ha_dashboard_certificate is file }}"
ceilometer_ha_makes_token: "{{ ceilometer_ha_options.dashboard | default({}) | select('in', ['token', 'token_file']) | list | length == 0 }}"

# kolla-ansible's Alertmanager tells nobody until it is given a receiver, so enable_prometheus does not count.
ceilometer_ha_has_listener: >-
  {{ ceilometer_ha_options.decider.mail_to | default('', true) | trim | length > 0
     or ceilometer_ha_options.decider.webhook_url_file | default('', true) | trim | length > 0
     or ceilometer_ha_options.decider.prometheus_alerts | default(false) | bool }}

ceilometer_ha_roles: >-
  {{ (['control'] if group_names | intersect(ceilometer_ha_control_groups) else [])
     + (['storage'] if group_names | intersect(ceilometer_ha_storage_groups) or ceilometer_ha_own.runs_ceph else [])
     if ceilometer_ha_has_own_agent else [] }}

# A controller that is also a compute node is checked in its second pass, when all collectors run.
ceilometer_ha_checks_node: >-
  {{ ceilometer_ha_has_own_agent
     and (ceilometer_ha_deployed_units is defined or inventory_hostname not in ceilometer_ha_controllers | intersect(ceilometer_ha_computes)) }}

ceilometer_ha_further_packages: >-
  {{ (ceilometer_ha_fence_packages if ceilometer_ha_has_decider and (ceilometer_ha_makes_devices or ceilometer_ha_decider_files) else [])
     + (['ceph-common'] if ceilometer_ha_has_decider and ceilometer_ha_has_ceph_login else []) }}

ceilometer_ha_clouds: "{{ (lookup('ansible.builtin.unvault', ceilometer_ha_admin_file) | from_yaml).clouds | default({}) }}"
ceilometer_ha_admin: "{{ ceilometer_ha_clouds[ceilometer_ha_admin_cloud or ceilometer_ha_clouds | first] }}"
ceilometer_ha_ca: >-
  {{ query('ansible.builtin.file', *([ceilometer_ha_admin.cacert] if ceilometer_ha_admin.cacert | default('') else ceilometer_ha_ca_files))
     | join('%c' % 10) }}

ceilometer_ha_ceph_words: >-
  {{ ceilometer_ha_setup_arguments[ceilometer_ha_setup_arguments.index('--ceph-conf'):][:2] if '--ceph-conf' in ceilometer_ha_setup_arguments
     else ceilometer_ha_setup_arguments | select('match', '--ceph-conf=') | list }}
ceilometer_ha_has_ceph_login: >-
  {{ ceilometer_ha_makes_credential and ceilometer_ha_ceph_words | length > 0 or ceilometer_ha_ceph_keyring is file
     or 'decider/ceph_login.conf' in ceilometer_ha_fleet.newest }}
ceilometer_ha_own_ceph_conf: "{{ ceilometer_ha_ceph_keyring | dirname }}/ceph.conf"
ceilometer_ha_ceph_monitors: >-
  {{ ([lookup('ansible.builtin.unvault', ceilometer_ha_own_ceph_conf)] if ceilometer_ha_own_ceph_conf is file
      else ceilometer_ha_ceph_texts.values() | list) | ceilometer_ha_monitors }}

# "yes", "no", or "keep" for what the installed devices file has.
ceilometer_ha_ceph_level: >-
  {{ ('yes' if ceilometer_ha_ceph_fence | bool else 'no') if ceilometer_ha_ceph_fence != 'auto'
     else 'no' if not ceilometer_ha_has_ceph_login else 'yes' if ceilometer_ha_ceph_keyring is file else 'keep' }}
ceilometer_ha_ceph_level_keys: >-
  {%- set keys = {} -%}
  {%- for host in ceilometer_ha_reached | select('in', ceilometer_ha_computes) -%}
  {%- set _ = keys.update({hostvars[host].ceilometer_ha_network.name: {
        'addresses': hostvars[host].ceilometer_ha_ceph_addresses | default([]),
        'ignore_addresses': hostvars[host].ceilometer_ha_ceph_ignore_addresses | default([])}}) -%}
  {%- endfor -%}
  {{ keys }}
ceilometer_ha_ceph_advice: >-
  Run this as Ceph's administrator, without any backslashes, and save its output as {{ ceilometer_ha_ceph_keyring }}:
  ceph auth get-or-create client.compute-ha mon 'allow command "osd blocklist", allow command "osd dump", allow command "mon dump",
  allow command "mds metadata", allow command "sessions", allow command "get_command_descriptions"'
