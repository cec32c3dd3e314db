---
- name: Create the collector's private directory
  ansible.builtin.file:
    path: /etc/ceilometer/collector
    state: directory
    owner: ceilometer-ha
    mode: "0700"
  when: ceilometer_ha_has_collector

- name: Copy the database's CA certificates
  ansible.builtin.copy:
    content: "{{ ceilometer_ha_database_ca }}\n"
    dest: "{{ ceilometer_ha_database_ca_file }}"
    mode: "0644"
  when: inventory_hostname in ceilometer_ha_controllers and ceilometer_ha_makes_database
    and ceilometer_ha_database_ca_file in ceilometer_ha_database_parameters

- name: Write the database accounts of the collector and the decider
  ansible.builtin.template:
    src: database_url.j2
    dest: /etc/ceilometer/{{ account }}/database_connection
    owner: "{{ 'ceilometer-ha' if account == 'collector' else 'root' }}"
    group: "{{ 'root' if account == 'collector' else 'compute-ha-decider' }}"
    mode: "0640"
  diff: false
  loop: "{{ (['collector'] if ceilometer_ha_has_collector else []) + (['decider'] if ceilometer_ha_has_decider else []) }}"
  loop_control:
    loop_var: account
  when: ceilometer_ha_makes_database

- name: Write the configuration
  ansible.builtin.import_tasks: options.yml

- name: Write the pipeline file
  ansible.builtin.copy:
    src: "{{ ceilometer_ha_pipeline }}"
    dest: /etc/ceilometer/pipeline_ha.yaml
    mode: "0644"
  when: ceilometer_ha_pipeline is defined and 'ceilometer-polling-ha' in ceilometer_ha_units

- name: Give the agent read-only access to libvirt
  ansible.builtin.systemd:
    name: ceilometer-ha-libvirt.socket
    enabled: true
    state: started
  when: ceilometer_ha_uses_libvirt_socket

- name: Remove the copy of libvirt's password that release 0.7 kept
  ansible.builtin.file:
    path: /etc/ceilometer/libvirt-auth.conf
    state: absent
  when: ceilometer_ha_uses_libvirt_socket

- name: Create the directory of the Ceph clusters
  ansible.builtin.file:
    path: /etc/ceilometer/ceph
    state: directory
    mode: "0755"
  when: ceilometer_ha_has_own_agent and ceilometer_ha_ceph_texts | length > 0 and ceilometer_ha_own.ceph_configs | length == 0

# The agent needs only the monitors, and gets no secret.
- name: Write the Ceph clusters of Cinder's volumes
  ansible.builtin.copy:
    content: "# Managed by ceilometer-ha's playbook.\n{{ text }}\n"
    dest: /etc/ceilometer/ceph/{{ item }}
    group: ceilometer-ha
    mode: "0640"
  vars:
    text: "{{ ceilometer_ha_ceph_texts[item] | regex_replace('(?im)^[^=\\n]*(key|secret|password|token)[^=\\n]*=.*$', '') }}"
  diff: false
  loop: "{{ ceilometer_ha_ceph_texts | list if ceilometer_ha_has_own_agent else [] }}"

- name: Remove the Ceph clusters that the role has written, and that are no longer listed
  ansible.builtin.file:
    path: /etc/ceilometer/ceph/{{ item }}
    state: absent
  loop: "{{ ceilometer_ha_own.ceph_configs | reject('in', ceilometer_ha_ceph_texts) | list }}"

- name: Remove the copy of the BMC passwords that release 0.4 kept
  ansible.builtin.file:
    path: /etc/ceilometer/decider/.imported.yaml
    state: absent
  when: ceilometer_ha_own.has_decider

- name: Write the decider's files
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /etc/ceilometer/decider/{{ item | basename }}
    owner: root
    group: compute-ha-decider
    mode: "0640"
  diff: false
  loop: "{{ ceilometer_ha_decider_files }}"
  when: ceilometer_ha_has_decider
