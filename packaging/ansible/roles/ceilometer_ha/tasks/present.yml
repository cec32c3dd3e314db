---
- name: Install the packages
  ansible.builtin.import_tasks: packages.yml

# A password file among the decider's files is not there yet.
- name: Check the list of BMCs
  ceilometer_ha_generate:
    words: "{{ ['compute-ha', 'import-devices', '--validate'] + ceilometer_ha_bmc_arguments }}"
    input: "{{ lookup('ansible.builtin.unvault', ceilometer_ha_bmcs) | b64encode }}"
  when: inventory_hostname == ceilometer_ha_source and ceilometer_ha_has_decider and ceilometer_ha_makes_devices
    and ceilometer_ha_bmcs | length > 0 and ceilometer_ha_decider_files | length == 0

- name: Find this node's cluster
  ansible.builtin.include_tasks: cluster.yml
  when: ceilometer_ha_clusters_from | length > 0 and ceilometer_ha_has_own_agent

- name: Configure the host
  ansible.builtin.import_tasks: configure.yml

- name: Give the dashboard its certificate and token
  ansible.builtin.include_tasks: dashboard.yml
  when: ceilometer_ha_serves_dashboard

- name: Install or remove the node's boot safeguards
  ansible.builtin.include_tasks: safe_boot.yml
  when: ceilometer_ha_has_own_agent

- name: Remove the safeguards from a host that runs no guests
  ceilometer_ha_restore:
  when: not ceilometer_ha_has_own_agent

- name: Copy the files that the controllers share
  ansible.builtin.include_tasks: share.yml
  when: ceilometer_ha_has_collector or ceilometer_ha_has_decider

- name: Set up the keys
  ansible.builtin.include_tasks: keys.yml
  when: ceilometer_ha_host_keys | bool

- name: Set up the database
  ansible.builtin.include_tasks: database.yml
  when: inventory_hostname in ceilometer_ha_controllers or ceilometer_ha_has_collector

- name: Set up the decider's credential
  ansible.builtin.include_tasks: credential.yml
  when: ceilometer_ha_has_decider and ceilometer_ha_makes_credential

- name: Set up the decider's Ceph login
  ansible.builtin.include_tasks: ceph.yml
  when: ceilometer_ha_has_decider and ceilometer_ha_has_ceph_login

- name: Start the services
  ceilometer_ha_units:
    names: "{{ ceilometer_ha_units }}"
    nova_files: "{{ ceilometer_ha_boot.nova_files | default([]) }}"

- name: Check that the collector is ready
  ansible.builtin.uri:
    url: http://{{ ceilometer_ha_listen }}:9181/readyz
    return_content: true
    use_proxy: false
  register: ceilometer_ha_ready
  until: ceilometer_ha_ready is succeeded
  retries: 5
  delay: 2
  when: ceilometer_ha_has_collector

- name: Run the node checks
  ansible.builtin.command: ceilometer-polling-ha --check --format=json
  register: ceilometer_ha_checked
  changed_when: false
  failed_when: ceilometer_ha_checked.stdout | default('') | length == 0
  when: ceilometer_ha_checks_node

- name: Report the failed node checks
  ansible.builtin.fail:
    msg: "{{ failures }}"
  vars:
    running: "{{ ceilometer_ha_network | ceilometer_ha_collectors(ceilometer_ha_controller_networks, ceilometer_ha_storage_addresses, []) }}"
    failures: "{{ ceilometer_ha_checked.stdout | from_json | ceilometer_ha_node_failures(running, not ceilometer_ha_fleet.skipped)
      | map('ceilometer_ha_in_own_terms') | list }}"
  when: ceilometer_ha_checks_node and failures | length > 0

- name: Show the warnings of the node checks
  ansible.builtin.debug:
    msg: "{{ warnings }}"
  vars:
    warnings: "{{ ceilometer_ha_checked.stdout | from_json | ceilometer_ha_node_warnings | map('ceilometer_ha_in_own_terms') | list }}"
  when: ceilometer_ha_checks_node and warnings | length > 0

- name: Record what this host runs
  ansible.builtin.set_fact:
    ceilometer_ha_deployed_units: "{{ ceilometer_ha_units }}"
