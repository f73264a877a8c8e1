-- The schema of one gateway. It runs as one transaction, with the schema first in the search path.
-- Every write is a single statement, because a client that stalled inside a transaction would block a takeover.

CREATE TABLE head (
    single      boolean PRIMARY KEY DEFAULT true CHECK (single),
    version     integer NOT NULL,
    gateway     text    NOT NULL,
    store       bigint  NOT NULL DEFAULT ('x' || translate(gen_random_uuid()::text, '-', ''))::bit(63)::bigint,
    restored_at bigint  NOT NULL DEFAULT 0,
    state       text    NOT NULL CHECK (state IN ('importing', 'live', 'rolled-back', 'retired')),
    epoch       bigint  NOT NULL DEFAULT 0,
    seq         bigint  NOT NULL DEFAULT 0,
    changed     bigint  NOT NULL DEFAULT 0,
    holder      bigint,
    node        text    NOT NULL DEFAULT '',
    successor   text
);

CREATE TABLE file (
    id       bigint PRIMARY KEY,
    path     text   NOT NULL UNIQUE,
    length   bigint NOT NULL,
    checksum bigint NOT NULL
) WITH (fillfactor = 50);

CREATE TABLE extent (
    file  bigint,
    start bigint,
    bytes bytea NOT NULL,
    PRIMARY KEY (file, start)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_limit = 2000);
ALTER TABLE extent ALTER bytes SET STORAGE EXTERNAL;

-- Removed files whose extents are not deleted yet. Deleting them in the step would stall the journal.
CREATE TABLE garbage (file bigint PRIMARY KEY);

-- Small files that any node may change: the users and the operators.
CREATE TABLE shared_file (name text PRIMARY KEY, content text NOT NULL);

-- What each node last reported, by its session, so that two nodes with one name both show.
CREATE UNLOGGED TABLE node (
    pid         integer PRIMARY KEY,
    name        text NOT NULL,
    report      text NOT NULL,
    reported_at timestamptz NOT NULL
);

-- Fails unless a commit of this session survives the loss of a machine.
CREATE FUNCTION require_durability(is_replicated_externally boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('fsync') <> 'on' THEN
        RAISE 'fsync is off, so commits are not durable; set fsync = on';
    END IF;
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        RAISE 'synchronous_commit is %, so commits may be lost; set it to on', current_setting('synchronous_commit');
    END IF;
    IF NOT is_replicated_externally AND trim(current_setting('synchronous_standby_names')) = '' THEN
        RAISE 'synchronous_standby_names is empty, so commits are on one machine only; configure synchronous '
            'replication (Patroni: synchronous_mode_strict), or set [ha] replication = "external" if the storage '
            'itself is replicated';
    END IF;
END $$;

-- Applies a step. Change i has kinds[i], and takes lengths[i] bytes from the content, in order.
CREATE FUNCTION append(
    is_replicated_externally boolean, step_epoch bigint, step_holder bigint, step_seq bigint,
    kinds text[], files bigint[], paths text[], starts bigint[], lengths integer[], checksums bigint[], content bytea
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    before head;
    change record;
    taken  integer := 0;
BEGIN
    PERFORM require_durability(is_replicated_externally);
    SELECT * INTO STRICT before FROM head FOR UPDATE;
    IF before.epoch <> step_epoch OR before.holder IS DISTINCT FROM step_holder OR before.state = 'rolled-back'
        OR before.seq NOT IN (step_seq - 1, step_seq) THEN
        RETURN 'fenced';
    END IF;
    -- A repeated step writes too, so that its commit waits for a replica.
    UPDATE head SET seq = step_seq, changed = CASE WHEN cardinality(kinds) > 0 THEN step_seq ELSE changed END;
    IF before.seq < step_seq THEN
        FOR change IN
            SELECT * FROM unnest(kinds, files, paths, starts, lengths, checksums)
                WITH ORDINALITY AS c (kind, id, path, start, length, checksum, number) ORDER BY number
        LOOP
            CASE change.kind
            WHEN 'append' THEN
                INSERT INTO extent VALUES (change.id, change.start, substr(content, taken + 1, change.length));
                taken := taken + change.length;
                UPDATE file SET length = change.start + change.length, checksum = change.checksum
                    WHERE id = change.id AND length = change.start;
            WHEN 'create' THEN
                INSERT INTO file VALUES (change.id, change.path, 0, change.checksum);
            WHEN 'rename' THEN
                UPDATE file SET path = change.path WHERE id = change.id;
            WHEN 'remove' THEN
                INSERT INTO garbage VALUES (change.id);
                DELETE FROM file WHERE id = change.id;
            END CASE;
            IF NOT FOUND THEN
                RAISE 'cannot % file %: it is missing or has another length', change.kind, change.id;
            END IF;
        END LOOP;
    END IF;
    RETURN CASE WHEN before.successor IS NULL THEN 'applied' ELSE 'hand-over' END;
END $$;
