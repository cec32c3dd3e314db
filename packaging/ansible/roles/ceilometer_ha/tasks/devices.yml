---
- name: Import the list of BMCs
  when: ceilometer_ha_state == 'present' and ceilometer_ha_bmcs | length > 0
  delegate_to: "{{ ceilometer_ha_source }}"
  vars:
    imported: /run/ceilometer-ha-devices.yaml
  block:
    - name: Wait until every node has reported
      ansible.builtin.command: compute-ha status --format json
      register: ceilometer_ha_status
      until: >-
        ceilometer_ha_status.rc == 0 and ceilometer_ha_node_names
        is subset((ceilometer_ha_status.stdout | from_json).hosts | selectattr('heartbeat') | map(attribute='host') | list)
      retries: 20
      delay: 2
      changed_when: false

    - name: Match the BMCs to the hosts
      ceilometer_ha_generate:
        words: "{{ ['compute-ha', 'import-devices', '--replace', '--output', imported] + ceilometer_ha_bmc_arguments }}"
        input: "{{ lookup('ansible.builtin.unvault', ceilometer_ha_bmcs) | b64encode }}"
      register: ceilometer_ha_import

    - name: Show the matches
      ansible.builtin.debug:
        var: ceilometer_ha_import.output

    - name: Read the imported devices
      ansible.builtin.slurp:
        src: "{{ imported }}"
      register: ceilometer_ha_imported
      no_log: true
  always:
    - name: Remove the imported file
      ansible.builtin.file:
        path: "{{ imported }}"
        state: absent
      changed_when: false

- name: Read the installed devices
  ansible.builtin.slurp:
    src: /etc/ceilometer/decider/fence_devices.yaml
  delegate_to: "{{ holder if holder in ceilometer_ha_deciders else ceilometer_ha_source }}"
  vars:
    holder: "{{ ceilometer_ha_fleet.newest['decider/fence_devices.yaml'] | default('') }}"
  register: ceilometer_ha_previous
  no_log: true
  when: holder != ''

- name: Install the devices
  vars:
    merged: >-
      {{ ceilometer_ha_previous.content | default('') | b64decode | ceilometer_ha_devices(
           ceilometer_ha_imported.content | default('') | b64decode, ceilometer_ha_node_names, ceilometer_ha_removed, ceilometer_ha_is_complete,
           ceilometer_ha_ceph_level, ceilometer_ha_hosts_without_bmc, ceilometer_ha_ceph_level_keys) }}
  block:
    - name: Give the deciders the devices
      ansible.builtin.copy:
        content: "{{ merged.text }}"
        dest: /etc/ceilometer/decider/fence_devices.yaml
        owner: root
        group: compute-ha-decider
        mode: "0640"
      delegate_to: "{{ item }}"
      loop: "{{ ceilometer_ha_deciders }}"
      no_log: true

    - name: Reload the deciders whose devices have changed
      ceilometer_ha_units:
        names: [compute-ha-decider]
      delegate_to: "{{ item }}"
      loop: "{{ ceilometer_ha_deciders }}"

    - name: Check that each deployed node's BMC was matched
      ansible.builtin.fail:
        msg: >-
          no BMC was matched to {{ merged.unmatched | join(', ') }}, so the installed entry was kept; check the BMC and its line
          in {{ ceilometer_ha_bmcs }}, or name its host there
      when: merged.unmatched | length > 0
