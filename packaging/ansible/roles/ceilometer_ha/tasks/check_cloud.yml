---
- name: Check the administrator's file
  ansible.builtin.fail:
    msg: "set ceilometer_ha_admin_cloud to one of the clouds in {{ ceilometer_ha_admin_file }}: {{ ceilometer_ha_clouds | join(', ') }}"
  when: ceilometer_ha_admin_cloud not in ceilometer_ha_clouds and (ceilometer_ha_admin_cloud | length > 0 or ceilometer_ha_clouds | length != 1)

# `compute-ha setup` tests other kinds of login once it is installed.
- name: Log in
  ceilometer_ha_login:
    auth: "{{ ceilometer_ha_admin.auth | to_json | b64encode }}"
    ca: "{{ ceilometer_ha_ca }}"
  register: ceilometer_ha_login
  when: "['auth_url', 'username', 'password', 'project_name'] is subset(ceilometer_ha_admin.auth | default({}) | list) and 'cert' not in ceilometer_ha_admin"

- name: Look for the Ceph administrator's file
  ansible.builtin.stat:
    path: "{{ ceilometer_ha_ceph_words | last | regex_replace('^--ceph-conf=', '') }}"
  register: ceilometer_ha_ceph_admin
  failed_when: not ceilometer_ha_ceph_admin.stat.exists and 'decider/ceph_login.conf' not in ceilometer_ha_fleet.newest
  when: ceilometer_ha_ceph_words | length > 0
