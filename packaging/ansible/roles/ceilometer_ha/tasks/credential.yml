---
- name: Create the decider's credential
  vars:
    uses_ca: "{{ hostvars[ceilometer_ha_source].ceilometer_ha_login.uses_ca | default(ceilometer_ha_ca | length > 0) }}"
  block:
    - name: Copy the cloud's CA certificates
      ansible.builtin.copy:
        content: "{{ ceilometer_ha_ca }}\n"
        dest: /etc/ceilometer/decider/ca.pem
        mode: "0644"
      when: uses_ca | bool

    - name: Create the credential, and test its rights
      ceilometer_ha_generate:
        words: "{{ ['compute-ha', 'setup'] + ceilometer_ha_setup_arguments | reject('in', unusable) | list }}"
        input: "{{ {'clouds': {'admin': login}} | to_json | from_json | to_yaml | b64encode }}"
        writes: [/etc/ceilometer/decider/clouds.yaml, /etc/ceilometer/decider/ceph_login.conf]
      vars:
        login: >-
          {{ ceilometer_ha_admin | dict2items | rejectattr('key', 'eq', 'cacert') | items2dict
             | combine({'cacert': '/etc/ceilometer/decider/ca.pem'} if uses_ca | bool else {}) }}
        # Only the first controller needs the Ceph administrator's files. Without them, the installed login is kept.
        unusable: "{{ [] if ceilometer_ha_ceph_admin.stat.exists | default(false) else ceilometer_ha_ceph_words }}"
      register: ceilometer_ha_setup
      when: inventory_hostname == ceilometer_ha_source

    - name: Show the rights
      ansible.builtin.debug:
        var: ceilometer_ha_setup.output
      when: inventory_hostname == ceilometer_ha_source
