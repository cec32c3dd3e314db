---
- name: Find the brokers of Nova's cells # noqa: run-once[task]
  ansible.builtin.set_fact:
    ceilometer_ha_cells: >-
      {{ ceilometer_ha_computes | map('extract', hostvars) | list | ceilometer_ha_cells(groups) if ceilometer_ha_makes_broker_account | bool else [] }}
  run_once: true

# Without ignore_errors, older Ansible releases end the play at an unreachable host. Other errors are raised below.
- name: Read what is installed
  ceilometer_ha_inspect: &inspect
    volumes_directory: "{{ container_engine_volumes_path | default(ceilometer_ha_volumes_path) }}"
    nova_volumes: "{{ ceilometer_ha_nova_volumes }}"
  register: ceilometer_ha_own
  ignore_unreachable: true
  ignore_errors: true

# Every host needs the controllers' addresses, also if --limit excludes them.
- name: Read what is installed on the other controllers, database servers and brokers # noqa: run-once[task]
  ceilometer_ha_inspect: *inspect
  delegate_to: "{{ item }}"
  run_once: true
  loop: "{{ ceilometer_ha_excluded_hosts }}"
  register: ceilometer_ha_others
  ignore_unreachable: true
  ignore_errors: true

- name: Summarize the installation # noqa: run-once[task]
  ansible.builtin.set_fact:
    ceilometer_ha_fleet: >-
      {{ dict((ansible_play_hosts_all + ceilometer_ha_excluded_hosts) | zip(results))
         | ceilometer_ha_fleet(ceilometer_ha_controllers, ansible_play_hosts_all, ceilometer_ha_state == 'absent') }}
    ceilometer_ha_targets: "{{ ansible_play_hosts_all }}"
  vars:
    results: "{{ ansible_play_hosts_all | map('extract', hostvars, 'ceilometer_ha_own') | list + ceilometer_ha_others.results | default([]) }}"
  run_once: true

- name: Check that the run can proceed # noqa: run-once[task]
  ansible.builtin.fail:
    msg: "{{ problems }}"
  vars:
    problems: "{{ ceilometer_ha_fleet.errors + checks | rejectattr('holds') | map(attribute='otherwise') | list }}"
    checks:
      - holds: "{{ ceilometer_ha_state in ['present', 'absent'] }}"
        otherwise: ceilometer_ha_state must be present or absent
      - holds: "{{ ceilometer_ha_controllers | length == 0 or ceilometer_ha_fleet.controllers | length > 0 }}"
        otherwise: no controller is reachable
      - holds: "{{ ceilometer_ha_state == 'absent' or ceilometer_ha_reached | length > 0 }}"
        otherwise: none of the selected hosts is reachable
      - holds: "{{ ceilometer_ha_state == 'absent' or ceilometer_ha_fleet.controllers | length == 0 or ceilometer_ha_fleet.source != '' }}"
        otherwise: no reachable controller has ceilometer-ha yet; include the controllers in --limit
      # A first installation makes a new master key, which would replace that of a controller that is off.
      - holds: "{{ ceilometer_ha_state == 'absent' or ceilometer_ha_fleet.newest | length > 0
          or ceilometer_ha_controllers is subset(ceilometer_ha_fleet.controllers) }}"
        otherwise: a first installation needs every controller; start the unreachable ones, or remove them from the inventory
  run_once: true
  when: problems | length > 0

- name: Skip the unreachable hosts
  ansible.builtin.group_by:
    key: ceilometer_ha_skipped
  changed_when: false
  when: inventory_hostname in ceilometer_ha_fleet.skipped

- name: Read the facts
  ansible.builtin.setup: &setup
    gather_subset: [min, network]
  when: inventory_hostname in ceilometer_ha_fleet.read

- name: Read the facts of the other controllers, database servers and brokers # noqa: run-once[task]
  ansible.builtin.setup: *setup
  delegate_to: "{{ item }}"
  delegate_facts: true
  run_once: true
  loop: "{{ ceilometer_ha_excluded_hosts | intersect(ceilometer_ha_fleet.read) }}"

- name: Find each host's addresses # noqa: run-once[task]
  ansible.builtin.set_fact:
    ceilometer_ha_network: "{{ found }}"
    ceilometer_ha_address: "{{ found.api }}"
    ceilometer_ha_addresses: "{{ [found.api] + found.further }}"
    ceilometer_ha_is_in_default_shard: "{{ hostvars[item].mariadb_shard_id | default(shard) | int == shard | int }}"
  vars:
    found: "{{ hostvars[item] | ceilometer_ha_network(ceilometer_ha_is_kolla, item in ceilometer_ha_controllers) }}"
    shard: "{{ mariadb_default_database_shard_id | default(0) }}"
  delegate_to: "{{ item }}"
  delegate_facts: true
  run_once: true
  loop: "{{ ceilometer_ha_fleet.read }}"
