# Glance policy for the role "evacuator": what Nova does with the role's token when it rebuilds a disk from its image.
# Only [decider] evacuate_local_disks needs it. Merge it into the policy file of every glance-api.
#
# It applies only to requests that carry Nova's service token, so the decider cannot use these rights by itself.
# It defines no helper rules: Glance would allow everyone wherever one was left out.

# Glance finds another project's private image only in an admin context. It evaluates this rule once to set is_admin,
# and again wherever a default rule refers to it. Only the first time does the target have an is_admin.
# Keep that last condition: without it, the role can delete any image through Nova's image proxy.
"context_is_admin": "role:admin or (role:evacuator and service_roles:service and False:%(is_admin)s)"

"download_image": >-
  rule:context_is_admin or (role:evacuator and service_roles:service)
  or (role:member and (project_id:%(project_id)s or project_id:%(member_id)s
  or 'community':%(visibility)s or 'public':%(visibility)s or 'shared':%(visibility)s))

# The decider can test only this rule, so it depends on the previous one.
"get_image": >-
  rule:context_is_admin or (role:evacuator and service_roles:service and rule:download_image)
  or (role:reader and (project_id:%(project_id)s or project_id:%(member_id)s
  or 'community':%(visibility)s or 'public':%(visibility)s or 'shared':%(visibility)s))
