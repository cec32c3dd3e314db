---
# Also reads the hosts that --limit excludes, because every host needs the controllers' addresses.
- name: Read the facts of the controllers and the database servers # noqa: run-once[task]
  ansible.builtin.setup:
    gather_subset: [min, network]
  delegate_to: "{{ item }}"
  delegate_facts: true
  run_once: true
  loop: "{{ ceilometer_ha_needed_hosts | difference(ansible_play_hosts_all) }}"

- name: Read the facts
  ansible.builtin.setup:
    gather_subset: [min, network]

- name: Find each host's addresses # noqa: run-once[task]
  ansible.builtin.set_fact:
    ceilometer_ha_address: "{{ addresses[0] }}"
    ceilometer_ha_addresses: "{{ addresses[:1] + addresses[2:] }}"
    ceilometer_ha_libvirt_address: "{{ addresses[1] }}"
    ceilometer_ha_is_in_default_shard: "{{ host.mariadb_shard_id | default(shard) | int == shard | int }}"
  vars:
    host: "{{ hostvars[item] }}"
    shard: "{{ mariadb_default_database_shard_id | default(0) }}"
    addresses: "{{ lookup('ansible.builtin.template', 'addresses.j2').split() }}"
  delegate_to: "{{ item }}"
  delegate_facts: true
  run_once: true
  loop: "{{ ceilometer_ha_needed_hosts | union(ansible_play_hosts_all) }}"

- name: Look for an earlier installation # noqa: run-once[task]
  ansible.builtin.command: grep --no-messages --only-matching --extended-regexp
    '^(telemetry_secret|host_keys_file = /etc/ceilometer/collector/)' /etc/ceilometer/ceilometer_ha.conf
  delegate_to: "{{ item }}"
  run_once: true
  loop: "{{ ceilometer_ha_controllers }}"
  register: ceilometer_ha_found
  changed_when: false
  failed_when: false
  check_mode: false

# The source is the controller that issues the keys and holds the files that the others copy. It is one that is already
# installed, so that a replaced controller never brings a new master key.
- name: Choose the controller that the others copy from
  ansible.builtin.set_fact:
    ceilometer_ha_source: >-
      {{ (with_keys + installed + ceilometer_ha_controllers) | first | default(inventory_hostname) }}
    ceilometer_ha_lacks_keys: "{{ installed | length > 0 and with_keys | length == 0 }}"
  vars:
    results: "{{ ceilometer_ha_found.results | selectattr('stdout', 'defined') | list }}"
    installed: "{{ results | selectattr('stdout', 'search', 'telemetry_secret') | map(attribute='item') | list }}"
    with_keys: "{{ results | selectattr('stdout', 'search', 'host_keys_file') | map(attribute='item') | list }}"

- name: Check the variables
  ansible.builtin.assert:
    that: item.holds | bool
    fail_msg: "{{ item.otherwise }}"
    quiet: true
  vars:
    given: "{{ ceilometer_ha_options.decider | default({}) }}"
    may_act: "{{ (given.mode | default(ceilometer_ha_mode) ~ given.cluster_modes | default('')) is search('approve|auto') }}"
    files: "{{ query('ansible.builtin.fileglob', ceilometer_ha_packages ~ '/ceilometer-ha-common' ~ ceilometer_ha_suffix) }}"
  when: ceilometer_ha_state == 'present' and not item.holds | bool
  loop:
    - holds: "{{ ceilometer_ha_mode in ['observe', 'approve', 'auto'] }}"
      otherwise: ceilometer_ha_mode must be observe, approve or auto
    - holds: "{{ ceilometer_ha_addresses | select('search', '^-') | list | length == 0 and ceilometer_ha_libvirt_address[0] != '-' }}"
      otherwise: "these interfaces have no address: {{ (ceilometer_ha_addresses + [ceilometer_ha_libvirt_address])
        | select('search', '^-') | map('regex_replace', '^-', '') | unique | join(', ') }}"
    - holds: "{{ files | length == 1 }}"
      otherwise: "{{ ceilometer_ha_packages }} must hold the packages of one version; run `make release`"
    - holds: "{{ not (may_act and enable_masakari | default(false) | bool) }}"
      otherwise: Masakari is enabled, and a second evacuation damages an instance; disable it, or stay in observe mode
    - holds: "{{ ceilometer_ha_admin_file is file or 'clouds.yaml' in ceilometer_ha_given_files
        or not (ceilometer_ha_is_kolla or ceilometer_ha_mode != 'observe' or ceilometer_ha_clusters_from | length > 0) }}"
      otherwise: "{{ ceilometer_ha_admin_file }} does not exist; under kolla-ansible, `post-deploy` writes it"
    - holds: "{{ ceilometer_ha_bmcs | length == 0 or ceilometer_ha_bmcs is file }}"
      otherwise: "{{ ceilometer_ha_bmcs }} does not exist"
    - holds: "{{ not (ceilometer_ha_uses_sasl and libvirt_tls | default(false) | bool) }}"
      otherwise: with libvirt_tls, open libvirt's read-only socket and set ceilometer_ha_options.compute.libvirt_uri
  loop_control:
    label: input
