//! Checks the features of the PostgreSQL test cluster that the failover tests rely on.

use std::process::Command;

use integration_tests::postgres::{self, Cluster};
use integration_tests::tls::Pki;

#[suite::postgres]
#[test]
fn cluster_replicates_fails_over_and_rolls_back() {
    let mut cluster = Cluster::start(2);
    cluster.use_tls(&Pki::default());
    let as_user = |cluster: &Cluster, statement: &str| {
        let mut psql = Command::new(postgres::bin_dir().join("psql"));
        psql.arg(cluster.connection() + " target_session_attrs=read-write")
            .env("PGPASSWORD", postgres::PASSWORD);
        let output = psql.args(["-XAtqc", statement]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    as_user(&cluster, "CREATE TABLE numbers AS SELECT 1 AS n");
    cluster.kill_server(0);
    let backup = cluster.backup(0);
    cluster.promote(cluster.best_replica());
    as_user(&cluster, "INSERT INTO numbers VALUES (2)");
    cluster.rejoin(0);
    cluster.wait_until_replayed(0);
    assert_eq!(cluster.sql(0, "SELECT sum(n) FROM numbers"), "3");

    cluster.stop_server(0);
    cluster.restore(0, &backup);
    cluster.start_server(0);
    assert_eq!(as_user(&cluster, "SELECT sum(n) FROM numbers"), "1\n");
}
