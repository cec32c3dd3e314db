# Cinder policy for the role "evacuator": what Nova does with the role's token during an evacuation or a reboot.
# Merge it into the policy file of every cinder-api (usually /etc/cinder/policy.yaml).
#
# It applies only to requests that carry Nova's service token, so the decider cannot use these rights by itself.
"evacuation": "role:evacuator and service_roles:service"

# Cinder finds another project's volume only in an admin context.
"context_is_admin": "role:admin or rule:evacuation"

# By default these accept every admin context, which would open the administrator's API to such a request.
"admin_api": "(is_admin:True and not rule:evacuation) or (role:admin and is_admin_project:True)"
"admin_or_owner": "rule:admin_api or project_id:%(project_id)s"

# Replace the failed host's attachment with one for the new host.
"volume:attachment_create": "rule:xena_system_admin_or_project_member or rule:evacuation"
"volume:attachment_update": "rule:xena_system_admin_or_project_member or rule:evacuation"
"volume:attachment_complete": "rule:xena_system_admin_or_project_member or rule:evacuation"
"volume:attachment_delete": "rule:xena_system_admin_or_project_member or rule:evacuation"
"volume:multiattach_bootable_volume": "rule:xena_system_admin_or_project_member or rule:evacuation"

# The decider can test only this rule, so it depends on all of those. Keep it so: an evacuation that has only some of
# them leaves the volume detached.
"volume:get": >-
  rule:xena_system_admin_or_project_reader or (rule:evacuation
  and rule:volume:attachment_create and rule:volume:attachment_update and rule:volume:attachment_complete
  and rule:volume:attachment_delete and rule:volume:multiattach_bootable_volume)
