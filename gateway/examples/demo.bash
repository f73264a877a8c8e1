# shellcheck shell=bash disable=SC2034 # The demos use the variables.
# What the demos share: it finds PostgreSQL, enters a temporary directory, and stops everything at the end.

fail() {
  echo "demo: $*" >&2
  exit 1
}

# shellcheck source=gateway/examples/programs.bash
source "$(dirname "${BASH_SOURCE[0]}")/programs.bash"
pg_bin=${PG_BIN:-$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)}
[ -x "$pg_bin/initdb" ] || fail 'cannot find PostgreSQL; install it (apt-get install postgresql) or set PG_BIN'
unset "${!PG@}"

work=$(mktemp -d)
database=$work/database
declare -A nodes

# PostgreSQL refuses to run as root.
as_database_user() {
  if [ "$EUID" = 0 ]; then
    setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups "$pg_bin/$1" "${@:2}"
  else
    "$pg_bin/$1" "${@:2}"
  fi
}

clean_up() {
  local status=$? server
  set +e
  [ "$status" = 0 ] || tail -n 20 "$work"/*.log >&2
  for node in "${nodes[@]}"; do kill -KILL "$node" && wait "$node"; done 2> /dev/null
  for server in "$database"/*/; do as_database_user pg_ctl -s -D "$server" -m immediate stop; done 2> /dev/null
  rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# await WHAT COMMAND...
await() {
  local deadline=$((SECONDS + 60))
  until "${@:2}"; do
    [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $1"
    sleep 0.1
  done
}

# Sets `port` to that of the started server. A port that is in use makes the start fail, and another is tried.
start_server() {
  for _ in 1 2 3 4 5; do
    port=$((10000 + RANDOM % 10000))
    as_database_user pg_ctl -s -w -D "$database/$1" -l "$database/$1.log" -o "-p $port" start && return
  done
  fail "PostgreSQL does not start: $(tail -n 5 "$database/$1.log")"
}

sql() {
  as_database_user psql -XAtq -v ON_ERROR_STOP=1 -h "$database" -p "$primary" -U postgres
}

# Creates and starts the server `primary`, with these lines of postgresql.conf, and sets `primary` to its port.
start_primary() {
  as_database_user initdb -D "$database/primary" -U postgres -E UTF8 --no-locale --no-sync \
    --auth-local=trust --auth-host=scram-sha-256 > initdb.log
  printf '%s\n' "listen_addresses = '127.0.0.1'" "unix_socket_directories = '$database'" "$@" >> "$database/primary/postgresql.conf"
  start_server primary
  primary=$port
}

# Creates the database `mqe` and its owner `gate`, whose password is in database.password.
create_database() {
  od -An -N16 -tx1 /dev/urandom | tr -d ' ' > database.password
  sql << END
CREATE ROLE gate LOGIN PASSWORD '$(cat database.password)';
CREATE DATABASE mqe OWNER gate;
END
}

cd "$work" || exit
chmod 711 .
umask 077
mkdir "$database"
[ "$EUID" != 0 ] || chown nobody "$database"
