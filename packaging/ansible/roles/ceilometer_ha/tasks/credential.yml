---
- name: Choose the administrator's login
  vars:
    clouds: "{{ (lookup('ansible.builtin.unvault', ceilometer_ha_admin_file) | from_yaml).clouds | default({}) }}"
    entry: "{{ ceilometer_ha_admin_cloud or clouds | first | default('') }}"
    ca: "{{ clouds[entry].cacert | default('') }}"
  block:
    - name: Check the administrator's file
      ansible.builtin.assert:
        that: entry in clouds and (ceilometer_ha_admin_cloud | length > 0 or clouds | length == 1)
        fail_msg: "set ceilometer_ha_admin_cloud to one of the clouds in {{ ceilometer_ha_admin_file }}: {{ clouds | join(', ') }}"
        quiet: true

    - name: Copy the cloud's CA certificates
      ansible.builtin.copy:
        src: "{{ ca }}"
        dest: /etc/ceilometer/decider/ca.pem
        mode: "0644"
      when: ca | length > 0

    - name: Create the decider's credential, and test its rights
      ansible.builtin.include_tasks: generate.yml
      vars:
        generated:
          path: /etc/ceilometer/decider/clouds.yaml
          command: "{{ ['compute-ha', 'setup'] + ceilometer_ha_setup_arguments }}"
        input: >-
          {{ {'clouds': {'admin': clouds[entry] | combine({'cacert': '/etc/ceilometer/decider/ca.pem'} if ca else {})}} | to_yaml }}
      when: inventory_hostname == ceilometer_ha_source

- name: Give the decider the credential
  ansible.builtin.include_tasks: share.yml
  vars:
    shared: {path: /etc/ceilometer/decider/clouds.yaml}

- name: Give the decider the Ceph login
  when: "'--ceph-conf' in ceilometer_ha_setup_arguments"
  block:
    - name: Install the ceph program
      ansible.builtin.package:
        name: ceph-common

    - name: Copy the login
      ansible.builtin.include_tasks: share.yml
      vars:
        shared: {path: /etc/ceilometer/decider/ceph_login.conf}
