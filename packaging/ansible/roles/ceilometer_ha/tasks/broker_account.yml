---
# A cluster's members share their users, so one is enough. The loop ends at the first whose RabbitMQ runs.
- name: Forget the previous broker's result
  ansible.builtin.set_fact:
    ceilometer_ha_account: {}

- name: Create, repair or delete the broker account
  ceilometer_ha_broker:
    rabbitmqctl: ["{{ kolla_container_engine | default('docker') }}", exec, --interactive, rabbitmq, rabbitmqctl]
    user: "{{ ceilometer_ha_broker_user }}"
    password: "{{ ceilometer_ha_broker_password if ceilometer_ha_state == 'present' else omit }}"
    vhosts: "{{ ceilometer_ha_cells | selectattr('members', 'eq', ceilometer_ha_members) | map(attribute='vhost') | list }}"
    state: "{{ ceilometer_ha_state }}"
  delegate_to: "{{ item }}"
  loop: "{{ ceilometer_ha_members | select('in', ceilometer_ha_fleet.read) | list }}"
  register: ceilometer_ha_account
  failed_when: false
  # Within the loop, this is the previous member's result.
  when: not ceilometer_ha_account.is_done | default(false) and ceilometer_ha_account is not skipped

- name: Judge the result
  vars:
    attempts: "{{ ceilometer_ha_account.results | default([]) }}"
    is_done: "{{ attempts | selectattr('is_done', 'defined') | list | length > 0 }}"
  block:
    - name: Report why the broker account could not be set up
      ansible.builtin.fail:
        msg: "{% for attempt in attempts %}{{ attempt.item }}: {{ attempt.msg }} {{ attempt.module_stderr | default('') }}{% endfor %}"
      when: ceilometer_ha_state == 'present' and attempts | length > 0 and not is_done | bool

    - name: Record that the broker is up to date
      ansible.builtin.set_fact:
        ceilometer_ha_updated_brokers: "{{ ceilometer_ha_updated_brokers | default([]) + [ceilometer_ha_members] }}"
      when: is_done | bool
