---
ceilometer_ha_controllers: "{{ groups.controllers | default(groups.control | default([])) }}"
ceilometer_ha_computes: "{{ groups.computes | default(groups.compute | default([])) }}"

# kolla-ansible passes globals.yml and passwords.yml to a foreign playbook, but not its own defaults, which are
# therefore repeated here.
ceilometer_ha_is_kolla: "{{ kolla_action is defined }}"
ceilometer_ha_kolla_config: "{{ node_custom_config | default(node_config | default(CONFIG_DIR) ~ '/config') }}"

# ProxySQL admits only the users in its own files, and reads them only when it restarts. The daemons fail over between
# Galera's members by themselves, so they connect to those directly.
ceilometer_ha_kolla_database_servers: >-
  {{ (ceilometer_ha_galera | map('extract', hostvars, 'ceilometer_ha_address') | list
      if enable_proxysql | default(enable_mariadb | default(true)) | bool
      else [database_address | default(kolla_internal_fqdn | default(kolla_internal_vip_address))
            | regex_replace('^([0-9a-fA-F]*:.*)$', '[\\1]')])
     | map('regex_replace', '$', ':' ~ database_port | default(3306)) | list }}
ceilometer_ha_galera: >-
  {{ groups.mariadb | default([]) | map('extract', hostvars) | selectattr('ceilometer_ha_is_in_default_shard')
     | map(attribute='inventory_hostname') | list }}

ceilometer_ha_suffix: "{{ '_*.deb' if ansible_facts.os_family == 'Debian' else '-[0-9]*.rpm' }}"

# Whether the inventory asks for an agent on this host, as it does for compute nodes.
ceilometer_ha_has_own_agent: "{{ 'ceilometer-polling-ha' in ceilometer_ha_programs or inventory_hostname in ceilometer_ha_computes }}"

# Releases without the observer package cannot learn their probe targets.
ceilometer_ha_is_observer: >-
  {{ ceilometer_ha_external_probes | bool and 'ceilometer-collector-ha' in ceilometer_ha_programs
     and query('ansible.builtin.fileglob', ceilometer_ha_packages ~ '/ceilometer-ha-observer' ~ ceilometer_ha_suffix) | length > 0 }}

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
ceilometer_ha_makes_credential: "{{ ceilometer_ha_admin_file is file and 'clouds.yaml' not in ceilometer_ha_given_files }}"
ceilometer_ha_makes_devices: "{{ ceilometer_ha_bmcs | length > 0 and 'fence_devices.yaml' not in ceilometer_ha_given_files }}"
ceilometer_ha_uses_sasl: >-
  {{ ceilometer_ha_is_kolla and ceilometer_ha_has_own_agent and ceilometer_ha_options.compute.libvirt_uri is not defined }}

# The address on which the daemons serve their metrics.
ceilometer_ha_listen: "{{ ceilometer_ha_address if ceilometer_ha_prometheus_directory | length > 0 else '127.0.0.1' }}"

# The files whose change restarts each unit.
ceilometer_ha_inputs:
  ceilometer-polling-ha: [ceilometer_ha.conf, pipeline_ha.yaml, host_key]
  ceilometer-collector-ha: [ceilometer_ha.conf, collector]
  compute-ha: [ceilometer_ha.conf]
  compute-ha-decider: [ceilometer_ha.conf, decider]

# The hosts whose addresses others need. Prometheus's targets name every host.
ceilometer_ha_needed_hosts: >-
  {{ (ceilometer_ha_controllers + (groups.mariadb | default([]) if ceilometer_ha_is_kolla else [])
      + (ceilometer_ha_computes if ceilometer_ha_prometheus_directory | length > 0 else []))
     | unique | list }}

# The compute nodes that this run has deployed.
ceilometer_ha_reached_nodes: >-
  {{ ceilometer_ha_computes | map('extract', hostvars) | selectattr('ceilometer_ha_source', 'defined')
     | map(attribute='inventory_hostname') | list }}
