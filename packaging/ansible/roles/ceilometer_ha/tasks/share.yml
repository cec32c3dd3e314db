---
# The source takes the newest copy of each file that the role generates, and adds what is missing. The other controllers
# are deployed later, and copy from it.
- name: Read the shared files
  ansible.builtin.slurp:
    src: /etc/ceilometer/{{ item }}
  delegate_to: "{{ holder }}"
  vars:
    follows: "{{ ceilometer_ha_source != inventory_hostname }}"
    holder: "{{ ceilometer_ha_source if follows else ceilometer_ha_fleet.newest[item] | default(inventory_hostname) }}"
    wanted:
      collector/host_keys: "{{ ceilometer_ha_has_collector and ceilometer_ha_host_keys | bool }}"
      decider/clouds.yaml: "{{ ceilometer_ha_has_decider and ceilometer_ha_makes_credential }}"
      decider/ceph_login.conf: "{{ ceilometer_ha_has_decider and ceilometer_ha_has_ceph_login }}"
      decider/fence_devices.yaml: >-
        {{ ceilometer_ha_has_decider and ceilometer_ha_makes_devices and 'decider/fence_devices.yaml' in ceilometer_ha_fleet.newest }}
    # A replaced controller also needs the files whose input is no longer on the control node.
    missing: >-
      {{ ceilometer_ha_fleet.newest | select('match', 'decider/') | reject('in', ceilometer_ha_own.files) | list if ceilometer_ha_has_decider else [] }}
  loop: "{{ wanted | dict2items | selectattr('value') | map(attribute='key') | list | union(missing) }}"
  when: holder != inventory_hostname and item | basename not in ceilometer_ha_given_files
  register: ceilometer_ha_shared
  no_log: true

- name: Write the shared files
  ansible.builtin.copy:
    content: "{{ item.content | b64decode }}"
    dest: /etc/ceilometer/{{ item.item }}
    owner: "{{ 'root' if is_for_decider else 'ceilometer-ha' }}"
    group: "{{ 'compute-ha-decider' if is_for_decider else 'root' }}"
    mode: "{{ '0640' if is_for_decider else '0600' }}"
  vars:
    is_for_decider: "{{ item.item is match('decider/') }}"
  loop: "{{ ceilometer_ha_shared.results | default([]) | selectattr('content', 'defined') | list }}"
  no_log: true
