replicaCount: 1
# If empty, there is no secret. The test creates the user root, as the scripts of Bitnami's image do.
rootPassword: ""
