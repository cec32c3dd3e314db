---
- name: Ask a decider
  delegate_to: "{{ ceilometer_ha_deciders | first }}"
  block:
    - name: Wait until the nodes could be recovered
      ceilometer_ha_protection:
        hosts: "{{ ceilometer_ha_node_names }}"
        has_broker: "{{ ceilometer_ha_has_broker }}"
      register: ceilometer_ha_protection
      ignore_errors: "{{ ceilometer_ha_force | bool }}"
      when: ceilometer_ha_may_act

    # A daemon that has just been restarted may need a few seconds.
    - name: Run doctor
      ansible.builtin.command: compute-ha doctor --format json
      register: ceilometer_ha_doctor
      changed_when: false
      until: ceilometer_ha_doctor.rc == 0
      retries: 3
      delay: 5
      ignore_errors: true

    - name: Fail if doctor could not run
      ansible.builtin.fail:
        msg: "{{ ceilometer_ha_doctor.stderr }}"
      when: ceilometer_ha_doctor.stdout | length == 0

    - name: Show doctor's warnings and failures
      ansible.builtin.debug:
        msg: "{{ item.verdict }}: {{ item.found }}; {{ item.advice | default('', true) | ceilometer_ha_in_own_terms }}"
      loop: "{{ (ceilometer_ha_doctor.stdout | from_json).findings | rejectattr('verdict', 'eq', 'pass') | list }}"
      loop_control:
        label: "{{ item.subject or item.check }}"

    - name: Show the result, and the remaining steps
      ansible.builtin.debug:
        msg: >-
          {{ [ceilometer_ha_protection.summary | default(ceilometer_ha_protection.msg) if ceilometer_ha_may_act
              else 'The mode is observe, so no instance is protected yet']
             + (ceilometer_ha_doctor.stdout | from_json).before_auto | default([]) | map('ceilometer_ha_in_own_terms') | list }}

- name: Show how to open the dashboard
  ansible.builtin.debug:
    msg: >-
      Run `ssh -L 8780:127.0.0.1:8780 {{ ceilometer_ha_deciders | first }}`, open http://127.0.0.1:8780/, and log in with any name
      and the output of `sudo cat /var/lib/ceilometer-ha/dashboard_token` on that controller.
  when: "'dashboard' not in ceilometer_ha_options and ceilometer_ha_dashboard_certificate is not file"

- name: Show the dashboard's address
  ansible.builtin.debug:
    msg: >-
      Open https://{{ hostvars[ceilometer_ha_deciders | first].ceilometer_ha_address }}:8780/, and log in with any name and the
      token in {{ ceilometer_ha_directory }}/dashboard_token.
  when: "'dashboard' not in ceilometer_ha_options and ceilometer_ha_dashboard_certificate is file"

- name: Show that the nodes have yet to follow the mode
  ansible.builtin.debug:
    msg: >-
      The boot safeguards follow the mode only on the nodes that a run reaches, so run the playbook for the others too.
      {{ 'Until then, their instances are not protected.' if ceilometer_ha_may_act else 'Until then, nothing starts their guests after a reboot.' }}
  when: not ceilometer_ha_is_complete and (ceilometer_ha_fleet.settings.mode | default('observe') == 'observe') != (ceilometer_ha_mode == 'observe')

- name: Show how to add the Ceph fence
  ansible.builtin.debug:
    msg: "A host that loses power together with its BMC waits for a person. {{ ceilometer_ha_ceph_advice }}"
  when: ceilometer_ha_ceph_fence == 'auto' and ceilometer_ha_ceph_texts | length > 0 and not ceilometer_ha_has_ceph_login
    and ceilometer_ha_makes_devices

- name: Show how to add the broker account
  ansible.builtin.debug:
    msg: >-
      Without an account on Nova's broker, a fenced host for which a request may be queued waits for a person.
      {{ 'No host of the broker was reachable, so this run could not check the account.' if ceilometer_ha_brokers
         else 'Create one as docs/guide/install.md describes, and set ceilometer_ha_nova_transport_urls.' }}
  when: not ceilometer_ha_has_broker | bool and not ceilometer_ha_has_own_broker_file | bool

- name: Fail if one of doctor's checks has failed
  ansible.builtin.fail:
    msg: "`compute-ha doctor` fails, as shown above. Remove the causes, and run the playbook again."
  when: ceilometer_ha_doctor.rc != 0 and not ceilometer_ha_force | bool

- name: Fail if the database can lose what the decider has recorded
  ansible.builtin.fail:
    msg: "{{ unsynced[0].found }}; {{ unsynced[0].advice }}, or go back to observe mode"
  vars:
    unsynced: "{{ (ceilometer_ha_doctor.stdout | from_json).findings | selectattr('code', 'eq', 'commits_unsynced') | list }}"
  when: ceilometer_ha_may_act and unsynced | length > 0 and not ceilometer_ha_force | bool
