---
# A controller that is also a compute node gets its cluster in its second pass, once the credential exists.
- name: Look for the decider's credential
  ansible.builtin.stat:
    path: /etc/ceilometer/decider/clouds.yaml
  delegate_to: "{{ ceilometer_ha_source }}"
  register: ceilometer_ha_credential_file

- name: Ask Nova for the clusters # noqa: run-once[task]
  ansible.builtin.command:
    argv: "{{ ['compute-ha', 'clusters', '--format=json', '--from'] + ceilometer_ha_clusters_from.split() }}"
  delegate_to: "{{ ceilometer_ha_source }}"
  run_once: true
  register: ceilometer_ha_listed
  changed_when: false
  when: ceilometer_ha_credential_file.stat.exists

- name: Choose this node's cluster
  ansible.builtin.set_fact:
    ceilometer_ha_cluster: "{{ names | select('in', clusters) | map('extract', clusters) | first | default('') }}"
  vars:
    clusters: "{{ (ceilometer_ha_listed.stdout | from_json).clusters }}"
    names: ["{{ ansible_facts.nodename }}", "{{ ansible_facts.hostname }}", "{{ ansible_facts.fqdn }}"]
  when: ceilometer_ha_listed is not skipped
