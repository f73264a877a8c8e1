//! Tests of the connection string's syntax and meaning.

use super::*;

fn parse(text: &str) -> Servers {
    text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn resolves_port_and_tls_per_host() {
    for (text, has_certificates, expected) in [
        ("host=db,127.0.0.1 port=1,2 user=u", false, "db:1 true, 127.0.0.1:2 false"),
        ("host=localhost,/run user=u", true, "localhost:5432 true, /run/.s.PGSQL.5432 false"),
        ("host=a,b port=,2 user=u", false, "a:5432 true, b:2 true"),
        ("hostaddr=127.0.0.1,192.0.2.1 user=u", false, "127.0.0.1:5432 false, 192.0.2.1:5432 true"),
        ("host=::1 user=u sslmode=verify-full", false, "::1:5432 true"),
        (" host = '::1'\tuser=u sslmode='verify-full' ", false, "::1:5432 true"),
        ("host=localhost user=u sslrootcert=system", false, "localhost:5432 true"),
        ("postgres://u@db:7/mqe?sslmode=disable", false, "db:7 false"),
        ("postgresql://u@db/mqe?port=7", false, "db:7 true"),
        ("postgresql://u@a:1,b/mqe?port=7&", false, "a:7 true, b:7 true"),
        ("postgresql://u@/mqe?host=a,b&port=1,2", false, "a:1 true, b:2 true"),
        ("postgresql://u@:7?host=%2Frun", false, "/run/.s.PGSQL.7 false"),
        (
            "postgresql://u@[::1]:7,[::1],%2Frun",
            false,
            "::1:7 false, ::1:5432 false, /run/.s.PGSQL.5432 false",
        ),
        ("postgresql://localhost/mqe?user=u@tenant&ssl=true", false, "localhost:5432 true"),
        // Unlike in libpq, a repeated host adds a server.
        ("host=a port=1 host=b port=2 user=u", false, "a:1 true, b:2 true"),
        ("postgresql://u@a/mqe?host=b&port=2", false, "a:5432 true, b:2 true"),
    ] {
        let servers = parse(text);
        let describe = |server| format!("{server} {}", servers.uses_tls(server, has_certificates));
        assert_eq!(servers.list.iter().map(describe).collect::<Vec<_>>().join(", "), expected, "{text}");
    }
}

#[test]
fn login_settings_match_client_library() {
    for text in [
        r"host=db user='a \'b\\' dbname=c\ d options='-c x=sslmode=verify-full' application_name=é",
        "host=db user=first user=u channel_binding=require sslnegotiation=direct",
        "postgres://a%40b@db/c%2Fd?options=-c%20x%3D1&application_name=a+b&channel_binding=disable",
    ] {
        let settings = |config: &Config| {
            let texts =
                [config.get_user(), config.get_dbname(), config.get_options(), config.get_application_name()];
            format!("{texts:?} {:?} {:?}", config.get_channel_binding(), config.get_ssl_negotiation())
        };
        assert_eq!(settings(&parse(text).config), settings(&text.parse().unwrap()), "{text}");
    }
}

#[test]
fn refusals_name_key_but_not_password() {
    for (text, expected) in [
        ("host=db user=u password=hush", "password_file"),
        ("host=db user=u password=a hush=1", "password_file"),
        ("host=db user=u password=a hush", "expected a connection string"),
        ("host=db user=u pasword=hush", "the key pasword is"),
        ("host=db user=u sslpassword=hush", "the key sslpassword is"),
        ("postgres://u:hush@db", "password_file"),
        ("postgres://u:a/hush@db", "password_file"),
        ("postgres://u@db/mqe?password=hush@", "password_file"),
        ("postgres://u:1/?hush=a@db", "expected a connection string"),
        ("jdbc:postgresql://u:hush@db?ssl=true", "expected a connection string"),
        ("host=db user='hush", "expected a connection string"),
        ("postgres://u@[::1", "expected a connection string"),
        ("host=db user=u sslmode=hush", "sslmode must be disable or"),
        ("host=db user=u sslmode=allow", "sslmode must be"),
        ("host=db user=u port=hush", "port must be"),
        ("host=db user=u keepalives_count=128", "keepalives_count must be a whole number up to 127"),
        ("host=db user=u target_session_attrs=standby", "target_session_attrs must be primary or"),
        ("host=db user=u gssencmode=require", "gssencmode must be disable"),
        ("host=db user=u service=prod", "the key service is"),
        ("host=db user=u passfile=.pgpass", "use password_file"),
        ("host=db", "needs a user"),
        ("user=u", "needs a host"),
        ("host=a,b,c port=1,2 user=u", "one for each host"),
    ] {
        let error = text.parse::<Servers>().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
    }
}

#[test]
fn certificate_files_combine_or_conflict() {
    let combine = |keys: &str, configured: &Files| {
        let mut servers = parse(&format!("host=db user=u {keys}"));
        servers.rebase("/etc".as_ref());
        servers.certificates(configured).map_err(|error| error.to_string())
    };
    let (none, ca) = (Files::default(), Files::default().with_ca("/ca"));
    assert_eq!(
        combine("sslmode=verify-ca sslcert=c sslkey=/k sslcrl=r", &ca),
        Ok(ca.clone().with_identity("/etc/c", "/k").with_crl("/etc/r"))
    );
    assert_eq!(combine("sslrootcert=system", &none), Ok(none.clone()));
    for (keys, configured, expected) in [
        ("sslrootcert=other", &ca, "only once"),
        ("sslrootcert=system", &ca, "only once"),
        ("sslmode=verify-ca", &none, "own CA"),
        ("sslmode=verify-ca sslrootcert=system", &none, "own CA"),
        ("sslmode=disable sslcert=c", &none, "no effect"),
    ] {
        assert!(combine(keys, configured).unwrap_err().contains(expected), "{keys}");
    }
}
