# Barbican policy for the role "key-reader": the new host of an encrypted volume fetches its key with the decider's
# token, and by default not even an administrator may read another project's key.
# Merge it into the policy file of every barbican-api (usually /etc/barbican/policy.yaml).
#
# It puts the role on the access list of every secret. Its holder can read any secret whose ID it knows.
"secret_acl_read": "'read':%(target.secret.read)s or role:key-reader"
