---
- name: List the known hosts
  ansible.builtin.command: compute-ha status --format json
  delegate_to: "{{ ceilometer_ha_source }}"
  register: ceilometer_ha_status
  changed_when: false

- name: Remove the hosts from the database
  vars:
    known: "{{ (ceilometer_ha_status.stdout | from_json).hosts | map(attribute='host') | ceilometer_ha_among(ceilometer_ha_removed) }}"
    unknown: "{{ ceilometer_ha_removed | difference(ceilometer_ha_removed | ceilometer_ha_among(known)) }}"
  block:
    - name: Forget each host
      ansible.builtin.command:
        argv: [compute-ha, forget, --force, --, "{{ item }}"]
      delegate_to: "{{ ceilometer_ha_source }}"
      loop: "{{ known }}"
      changed_when: true

    - name: List the hosts that the database does not know
      ansible.builtin.debug:
        msg: "No agent is known as {{ unknown | join(', ') }}. If `compute-ha status` shows it under another name, run `compute-ha forget NAME`."
      when: unknown | length > 0
