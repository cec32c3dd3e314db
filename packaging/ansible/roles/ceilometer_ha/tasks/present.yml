---
- name: Install the packages
  ansible.builtin.import_tasks: packages.yml

- name: Find this node's cluster
  ansible.builtin.include_tasks: cluster.yml
  when: ceilometer_ha_clusters_from | length > 0 and ceilometer_ha_has_own_agent

- name: Configure the host
  ansible.builtin.import_tasks: configure.yml

- name: Set up the keys
  ansible.builtin.include_tasks: keys.yml
  when: ceilometer_ha_host_keys | bool

- name: Set up the database
  ansible.builtin.include_tasks: database.yml
  when: inventory_hostname in ceilometer_ha_controllers or ceilometer_ha_has_collector

- name: Set up the decider's credential
  ansible.builtin.include_tasks: credential.yml
  when: ceilometer_ha_has_decider and ceilometer_ha_makes_credential

- name: Start the services
  ansible.builtin.import_tasks: services.yml

- name: Check that the collector is ready
  ansible.builtin.uri:
    url: http://{{ ceilometer_ha_listen }}:9181/readyz
    return_content: true
    use_proxy: false
  when: ceilometer_ha_has_collector

- name: Run the node checks
  ansible.builtin.command: ceilometer-polling-ha --check
  changed_when: false
  when: ceilometer_ha_has_own_agent
