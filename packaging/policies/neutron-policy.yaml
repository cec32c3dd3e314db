# Neutron policy for the role "evacuator": nova-scheduler reads an instance's ports with the role's token.
# Merge it into the policy file of every Neutron API server (usually /etc/neutron/policy.yaml).
#
# It applies only to requests that carry Nova's service token, so the decider cannot use this right by itself.
"evacuation": "role:evacuator and service_roles:service"

# Neutron finds another project's port only with this rule, which exists since 2025.2. Use the role admin before that.
"context_with_global_access": "rule:evacuation"

"get_port": >-
  rule:admin_only or rule:service_api or (role:reader and rule:network_owner)
  or (role:reader and project_id:%(project_id)s) or rule:evacuation
