---
- name: Update the account on each cell's broker
  ansible.builtin.include_tasks: broker_account.yml
  loop: "{{ ceilometer_ha_brokers }}"
  loop_control:
    loop_var: ceilometer_ha_members

- name: Give the deciders the account
  when: ceilometer_ha_state == 'present' and (ceilometer_ha_nova_transport_urls | length > 0 or ceilometer_ha_updated_brokers | default([]) | length > 0)
  vars:
    has_ca: "{{ ceilometer_ha_cells | selectattr('has_tls') | list | length > 0 and ceilometer_ha_broker_ca_files | length > 0 }}"
  block:
    - name: Copy the brokers' CA certificates
      ansible.builtin.copy:
        content: "{{ query('ansible.builtin.file', *ceilometer_ha_broker_ca_files) | join('%c' % 10) }}\n"
        dest: /etc/ceilometer/decider/broker_ca.pem
        mode: "0644"
      delegate_to: "{{ item }}"
      loop: "{{ ceilometer_ha_deciders }}"
      when: has_ca | bool

    - name: Write the brokers' URLs
      ansible.builtin.copy:
        content: |
          # Managed by Ansible.
          {% for url in ceilometer_ha_nova_transport_urls or derived %}
          {{ url }}
          {% endfor %}
        dest: /etc/ceilometer/decider/nova_transport_url
        owner: root
        group: compute-ha-decider
        mode: "0640"
      vars:
        reached: "{{ ceilometer_ha_brokers | flatten | select('in', ceilometer_ha_fleet.read) | list }}"
        derived: >-
          {{ ceilometer_ha_cells | ceilometer_ha_transport_urls(
               dict(reached | zip(reached | map('extract', hostvars, 'ceilometer_ha_address'))), ceilometer_ha_fleet.settings.brokers | default([]),
               ceilometer_ha_broker_user ~ ':' ~ ceilometer_ha_broker_password | urlencode | replace('/', '%2F'),
               '/etc/ceilometer/decider/broker_ca.pem' if has_ca | bool else '') if ceilometer_ha_cells else [] }}
      delegate_to: "{{ item }}"
      loop: "{{ ceilometer_ha_deciders }}"
      no_log: true

    - name: Reload the deciders whose URLs have changed
      ceilometer_ha_units:
        names: [compute-ha-decider]
      delegate_to: "{{ item }}"
      loop: "{{ ceilometer_ha_deciders }}"
