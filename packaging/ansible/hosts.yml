# Example inventory. Copy it into a directory of your own, which will also hold the generated secrets, and put
# admin-clouds.yaml and bmcs.csv beside it. roles/ceilometer_ha/defaults/main.yml has all variables.
---
controllers:
  hosts:
    controller-1:

computes:
  hosts:
    compute-[1:2]:

# Without a database server, each collector uses an SQLite file of its own, which suits only a single controller.
# all:
#   vars:
#     ceilometer_ha_database_servers: [192.168.0.5]
#     ceilometer_ha_database_admin_password: "{{ vault_database_password }}"
#     # The account with which the deciders purge a fenced host's queues; see docs/guide/install.md.
#     ceilometer_ha_nova_transport_urls: ["rabbit://ceilometer_ha:{{ vault_broker_password }}@192.168.0.5:5672/"]
