---
- name: Create the collector's private directory
  ansible.builtin.file:
    path: /etc/ceilometer/collector
    state: directory
    owner: ceilometer-ha
    mode: "0700"
  when: ceilometer_ha_has_collector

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
  ansible.builtin.template:
    src: ceilometer_ha.conf.j2
    dest: /etc/ceilometer/ceilometer_ha.conf
    owner: root
    group: ceilometer-ha
    mode: "0640"
  diff: false

- name: Write the pipeline file
  ansible.builtin.copy:
    src: "{{ ceilometer_ha_pipeline }}"
    dest: /etc/ceilometer/pipeline_ha.yaml
    mode: "0644"
  when: ceilometer_ha_pipeline is defined and 'ceilometer-polling-ha' in ceilometer_ha_units

- name: Write libvirt's login
  ansible.builtin.copy:
    content: |
      [credentials-default]
      authname={{ libvirt_sasl_authname | default('nova') }}
      password={{ libvirt_sasl_password | default('') }}

      [auth-libvirt-default]
      credentials=default
    dest: /etc/ceilometer/libvirt-auth.conf
    group: ceilometer-ha
    mode: "0640"
  no_log: true
  when: ceilometer_ha_uses_sasl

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
