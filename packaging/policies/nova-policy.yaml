# Nova policy for the role "evacuator": what `compute-ha decide` needs, and nothing else.
# Merge it into the policy file of every nova-api (usually /etc/nova/policy.yaml).
#
# It requires [oslo_policy] enforce_new_defaults = true, the default since 2023.1. With the legacy defaults, or with
# rules of your own that use rule:admin_api or is_admin:True, the role gains administrator rights.
#
# The decider cannot test every rule without side effects. So a rule that it does test depends on those that it
# cannot, and `compute-ha coverage` notices if any is missing. Keep these dependencies.

# Nova finds another project's instance only in an admin context. It evaluates this rule once to set is_admin, and
# again wherever a default rule refers to it. "not is_admin:True" lets the role pass only the first time.
"context_is_admin": "role:admin or (role:evacuator and not is_admin:True)"

# List, disable, enable and force down compute services.
"os_compute_api:os-services:list": "role:admin or role:evacuator"
"os_compute_api:os-services:update": "role:admin or (role:evacuator and rule:os_compute_api:os-evacuate)"

# Find the instances of a host, in all projects.
"os_compute_api:servers:detail": "rule:project_reader_or_admin or role:evacuator"
"os_compute_api:servers:detail:get_all_tenants": >-
  role:admin or (role:evacuator and rule:os_compute_api:servers:allow_all_filters and rule:os_compute_api:servers:show)
"os_compute_api:servers:allow_all_filters": "role:admin or role:evacuator"
"os_compute_api:servers:show": "rule:project_reader_or_admin or role:evacuator"
"os_compute_api:os-extended-server-attributes": "role:admin or role:evacuator"

# See which instances have a vTPM, or are in a server group.
"os_compute_api:servers:show:flavor-extra-specs": "rule:project_reader_or_admin or role:evacuator"
"os_compute_api:os-server-groups:index": "rule:project_reader_or_admin or role:evacuator"
"os_compute_api:os-server-groups:index:all_projects": "role:admin or role:evacuator"

# See which aggregates are marked as evacuable.
"os_compute_api:os-aggregates:index": "role:admin or role:evacuator"

# Test the rights in Neutron and Cinder through Nova, before an evacuation needs them.
"os_compute_api:os-attach-interfaces:list": "rule:project_reader_or_admin or role:evacuator"
"os_compute_api:os-volumes:show": "rule:project_reader_or_admin or role:evacuator"

# Evacuate instances.
"os_compute_api:os-evacuate": "role:admin or role:evacuator"

# End an evacuation that Nova has lost, so that it can be repeated without an approval, and clear a task whose request
# was purged from a fenced host's queue.
"os_compute_api:os-admin-actions:reset_state": "role:admin or role:evacuator"

# Stop a stopped instance again after a repeated evacuation or a reset, and start those of a host that rebooted itself.
"os_compute_api:servers:stop": "rule:project_member_or_admin or role:evacuator"
"os_compute_api:servers:start": "rule:project_member_or_admin or (role:evacuator and rule:os_compute_api:servers:stop)"

# Follow evacuations. project_manager_or_admin exists since 2025.2; before that, it is false.
"os_compute_api:os-migrations:index": >-
  role:admin or rule:project_manager_or_admin or (role:evacuator
  and rule:os_compute_api:os-migrations:index:all_projects and rule:os_compute_api:os-migrations:index:host)
"os_compute_api:os-migrations:index:all_projects": "role:admin or role:evacuator"
"os_compute_api:os-migrations:index:host": "role:admin or role:evacuator"

# Find an evacuation whose response was lost, and read why one failed.
"os_compute_api:os-instance-actions:list": >-
  rule:project_reader_or_admin or (role:evacuator and rule:os_compute_api:os-instance-actions:show
  and rule:os_compute_api:os-instance-actions:events and rule:os_compute_api:os-instance-actions:events:details
  and rule:os_compute_api:os-admin-actions:reset_state)
"os_compute_api:os-instance-actions:show": "rule:project_reader_or_admin or role:evacuator"
"os_compute_api:os-instance-actions:events": "role:admin or role:evacuator"
"os_compute_api:os-instance-actions:events:details": "role:admin or role:evacuator"

# Only to drain hosts. The last three move stopped instances. The rules that end in ":host" exist only in recent
# releases, and let the decider name a host that has the instance's storage. `compute-ha drain HOST --dry-run` notices if
# one is missing, except migrate_live:host. Nova replaces that with migrate_live, which must therefore not refer to it.
"os_compute_api:os-migrate-server:migrate_live": >-
  role:admin or rule:project_manager_or_admin or (role:evacuator and rule:os_compute_api:os-migrate-server:migrate
  and rule:os_compute_api:os-migrate-server:migrate:host and rule:os_compute_api:servers:confirm_resize)
"os_compute_api:os-migrate-server:migrate_live:host": "role:admin or role:evacuator"
"os_compute_api:os-migrate-server:migrate": "role:admin or rule:project_manager_or_admin or role:evacuator"
"os_compute_api:os-migrate-server:migrate:host": "role:admin or role:evacuator"
"os_compute_api:servers:confirm_resize": "rule:project_member_or_admin or role:evacuator"

# Only to find the volume attachments that an interrupted live migration has left.
"os_compute_api:os-volumes-attachments:index": "rule:project_reader_or_admin or role:evacuator"

# Only to restart instances that a failed evacuation left in error, and for [decider] crash_restarts_per_hour.
# It allows rebooting any instance.
# "os_compute_api:servers:reboot": "rule:project_member_or_admin or role:evacuator"
