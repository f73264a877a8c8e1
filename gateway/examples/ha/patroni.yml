# Patroni settings for one of three PostgreSQL servers under a highly available gateway. All three use this file.
#
# What differs between machines comes from Patroni's environment variables, for example:
#   PATRONI_NAME=db1
#   PATRONI_ETCD3_HOSTS=192.0.2.11:2379,192.0.2.12:2379,192.0.2.13:2379
#   PATRONI_RESTAPI_LISTEN=192.0.2.11:8008      PATRONI_RESTAPI_CONNECT_ADDRESS=192.0.2.11:8008
#   PATRONI_POSTGRESQL_LISTEN=192.0.2.11:5432   PATRONI_POSTGRESQL_CONNECT_ADDRESS=192.0.2.11:5432
#   PATRONI_POSTGRESQL_DATA_DIR=/var/lib/postgresql/mqe
#   PATRONI_POSTGRESQL_BIN_DIR=/usr/lib/postgresql/15/bin
#   PATRONI_SUPERUSER_PASSWORD and PATRONI_REPLICATION_PASSWORD
#
# Add TLS for PostgreSQL, etcd and Patroni's REST API before you use it on a shared network.

scope: mqe

bootstrap:
  dcs:
    # Only a replica that has every acknowledged commit is promoted.
    synchronous_mode: true
    # Without a replica, commits wait. Patroni would otherwise go on unreplicated, which the gateway refuses.
    synchronous_mode_strict: true
    # Patroni requires loop_wait + 2 * retry_timeout <= ttl.
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    postgresql:
      use_pg_rewind: true
      parameters:
        synchronous_commit: "on"
        fsync: "on"
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  authentication:
    superuser:
      username: postgres
    replication:
      username: replicator
  pg_hba:
    - host all all samenet scram-sha-256
    - host replication replicator samenet scram-sha-256
  parameters:
    unix_socket_directories: ""
