# Placement policy for the role "evacuator": what `compute-ha coverage` needs to estimate spare capacity. Both rules
# only read. Merge it into Placement's policy file (usually /etc/placement/policy.yaml). A failover needs neither.

# The names of the compute nodes.
"placement:resource_providers:list": "role:admin or role:service or role:evacuator"

# The capacity and usage of all of them, in one request.
"placement:allocation_candidates:list": "role:admin or role:service or role:evacuator"
