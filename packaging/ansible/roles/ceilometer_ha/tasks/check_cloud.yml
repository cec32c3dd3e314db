---
- name: Check the administrator's file
  ansible.builtin.fail:
    msg: "set ceilometer_ha_admin_cloud to one of the clouds in {{ ceilometer_ha_admin_file }}: {{ ceilometer_ha_clouds | join(', ') }}"
  when: ceilometer_ha_admin_cloud not in ceilometer_ha_clouds and (ceilometer_ha_admin_cloud | length > 0 or ceilometer_ha_clouds | length != 1)

# `compute-ha setup` tests other kinds of login, and the services of other deployment tools, once it is installed.
- name: Log in, and read the catalog
  ceilometer_ha_catalog:
    auth: "{{ ceilometer_ha_admin.auth | to_json | b64encode }}"
    ca: "{{ ceilometer_ha_ca }}"
  register: ceilometer_ha_login
  when: "['auth_url', 'username', 'password', 'project_name'] is subset(ceilometer_ha_admin.auth | default({}) | list) and 'cert' not in ceilometer_ha_admin"

- name: Check that the services accept access rules
  ansible.builtin.fail:
    msg: "{{ problems }}"
  vars:
    problems: "{{ ceilometer_ha_fleet.services | ceilometer_ha_rule_problems(ceilometer_ha_login.types | default([]), ceilometer_ha_kolla_config) }}"
  when: "'--no-access-rules' not in ceilometer_ha_setup_words and problems | length > 0"

- name: Look for the Ceph administrator's file
  ansible.builtin.stat:
    path: "{{ ceilometer_ha_ceph_words | last | regex_replace('^--ceph-conf=', '') }}"
  register: ceilometer_ha_ceph_admin
  failed_when: not ceilometer_ha_ceph_admin.stat.exists and 'decider/ceph_login.conf' not in ceilometer_ha_fleet.newest
  when: ceilometer_ha_ceph_words | length > 0
