-- Records which lease sent each step, and stops a step from adding a version to a row that later steps must find.
-- Programs that know only version 1 keep working: `head` and `file` become views with the same columns.

LOCK TABLE head, file;

-- The migrations that have been applied. `head.version` is the oldest version that a program must know.
CREATE TABLE migration (number integer PRIMARY KEY);

-- One row for each epoch that has steps. A step changes the key of the last row, so the index leads straight to the
-- newest version, however many older ones an open snapshot keeps.
CREATE TABLE history (
    last_seq      bigint PRIMARY KEY,
    changed       bigint NOT NULL,
    epoch         bigint NOT NULL,
    -- 0 for the steps before this migration.
    holder        bigint NOT NULL,
    -- The end of the journal before the epoch's first step.
    start_segment bigint NOT NULL DEFAULT 0,
    start_offset  bigint NOT NULL DEFAULT 0,
    -- The time of the last step or an earlier one, or NULL if it is unknown.
    written_at    timestamptz
) WITH (vacuum_truncate = false);
INSERT INTO history SELECT seq, changed, epoch, 0 FROM head;

ALTER TABLE head RENAME TO lease;
ALTER TABLE lease DROP seq, DROP changed;
CREATE VIEW head AS SELECT single, version, gateway, store, restored_at, state, epoch,
    (SELECT last_seq FROM history ORDER BY last_seq DESC LIMIT 1) AS seq,
    (SELECT changed FROM history ORDER BY last_seq DESC LIMIT 1) AS changed,
    holder, node, successor FROM lease;

-- One row for each file. The length is in the key for the same reason as `history.last_seq`.
CREATE TABLE file_end (
    file     bigint,
    length   bigint,
    checksum bigint NOT NULL,
    PRIMARY KEY (file, length)
) WITH (vacuum_truncate = false);
INSERT INTO file_end SELECT id, length, checksum FROM file;

ALTER TABLE file RENAME TO file_name;
ALTER TABLE file_name DROP length, DROP checksum;
CREATE VIEW file AS SELECT id, path, length, checksum FROM file_name
    LEFT JOIN LATERAL (SELECT * FROM file_end WHERE file = id ORDER BY length DESC LIMIT 1) AS last ON true;

-- A node updates its row to learn whether everything that it has read is durable.
CREATE TABLE probe (node text PRIMARY KEY);

-- The nodes' files that hold writes which the database lacks.
CREATE TABLE loss (
    node         text,
    copy         text,
    seen         bigint  NOT NULL,
    copied       bigint  NOT NULL,
    is_certain   boolean NOT NULL,
    is_set_aside boolean NOT NULL,
    is_decided   boolean NOT NULL,
    PRIMARY KEY (node, copy)
);

-- The lines of the nodes' audit trails that a restore of the store replays. Rows are committed in the order of
-- their ids, so a node can follow the table.
CREATE TABLE operation (
    id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    time_ms bigint NOT NULL,
    digest  bytea  NOT NULL UNIQUE,
    line    text   NOT NULL
);

-- The entries of synchronous_standby_names, in lower case.
CREATE FUNCTION standby_names() RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(SELECT lower(coalesce(replace(name[1], '""', '"'), name[2])) FROM regexp_matches(
        regexp_replace(current_setting('synchronous_standby_names'), '^\s*(any|first)?\s*\d+\s*\(', '', 'i'),
        '"((?:[^"]|"")*)"|([^\s,()]+)', 'g') AS name);
END $$;

ALTER FUNCTION require_durability RENAME TO require_durable_settings;

-- Fails unless a commit of this session survives the loss of a machine. Any receiver of the write-ahead log can release
-- a commit, but only a physical replica can be promoted.
CREATE FUNCTION require_durability(is_replicated_externally boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    names text[];
BEGIN
    PERFORM require_durable_settings(is_replicated_externally);
    IF is_replicated_externally THEN
        RETURN;
    END IF;
    names := standby_names();
    IF NOT EXISTS (
        SELECT FROM pg_stat_replication WHERE names && ARRAY['*', lower(application_name)]
            AND application_name !~ '^(pg_receivewal|pg_basebackup|barman_)'
            AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical')
    ) THEN
        RAISE 'commits are waiting for a synchronous replica: no physical replica in synchronous_standby_names is '
            'connected; start one, and see pg_stat_replication on the primary';
    END IF;
END $$;

-- Adds a step to the history.
CREATE FUNCTION record_step(last history, step_epoch bigint, step_holder bigint, step_seq bigint, step_changed bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF last.holder = step_holder OR last.last_seq = step_seq THEN
        UPDATE history SET last_seq = step_seq, changed = step_changed, written_at = now() WHERE last_seq = last.last_seq;
    ELSE
        INSERT INTO history SELECT step_seq, step_changed, step_epoch, step_holder, segment, length, now() FROM (
            SELECT substring(path FROM '\d+')::bigint AS segment, length FROM file WHERE path LIKE 'journal/%' AND length > 0
            UNION ALL SELECT 0, 0 ORDER BY segment DESC LIMIT 1
        ) AS journal_end;
    END IF;
END $$;

-- Applies a step. Change i has kinds[i], and takes lengths[i] bytes from the content, in order.
CREATE OR REPLACE FUNCTION append(
    is_replicated_externally boolean, step_epoch bigint, step_holder bigint, step_seq bigint,
    kinds text[], files bigint[], paths text[], starts bigint[], lengths integer[], checksums bigint[], content bytea
) RETURNS text LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    before record;
    last   history;
    change record;
    taken  integer := 0;
BEGIN
    PERFORM require_durable_settings(is_replicated_externally);
    SELECT epoch, holder, state, successor INTO STRICT before FROM head FOR UPDATE;
    -- Read the last step in a statement of its own, whose snapshot is taken after the lock.
    SELECT * INTO STRICT last FROM history ORDER BY last_seq DESC LIMIT 1;
    IF before.epoch <> step_epoch OR before.holder IS DISTINCT FROM step_holder OR before.state = 'rolled-back'
        OR NOT (last.last_seq = step_seq - 1 OR last.last_seq = step_seq AND last.epoch = step_epoch) THEN
        RETURN 'fenced';
    END IF;
    -- A repeated step writes too, so that its commit waits for a replica.
    PERFORM record_step(last, step_epoch, step_holder, step_seq,
        CASE WHEN cardinality(kinds) > 0 THEN step_seq ELSE last.changed END);
    IF last.last_seq < step_seq THEN
        FOR change IN
            SELECT * FROM unnest(kinds, files, paths, starts, lengths, checksums)
                WITH ORDINALITY AS c (kind, id, path, start, length, checksum, number) ORDER BY number
        LOOP
            CASE change.kind
            WHEN 'append' THEN
                INSERT INTO extent VALUES (change.id, change.start, substr(content, taken + 1, change.length));
                taken := taken + change.length;
                UPDATE file_end SET length = change.start + change.length, checksum = change.checksum
                    WHERE file = change.id AND length = change.start;
            WHEN 'create' THEN
                INSERT INTO file_name VALUES (change.id, change.path);
                INSERT INTO file_end VALUES (change.id, 0, change.checksum);
            WHEN 'rename' THEN
                UPDATE file_name SET path = change.path WHERE id = change.id;
            WHEN 'remove' THEN
                INSERT INTO garbage VALUES (change.id);
                DELETE FROM file_end WHERE file = change.id;
                DELETE FROM file_name WHERE id = change.id;
            END CASE;
            IF NOT FOUND THEN
                RAISE 'cannot % file %: it is missing or has another length', change.kind, change.id;
            END IF;
        END LOOP;
    END IF;
    RETURN CASE WHEN before.successor IS NULL THEN 'applied' ELSE 'hand-over' END;
END $$;

-- Being volatile, this sees a step that committed while the calling statement waited for the lock.
CREATE FUNCTION has_extent(extent_file bigint, extent_start bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM extent WHERE file = extent_file AND start = extent_start);
END $$;

CREATE FUNCTION take(
    new_holder bigint, new_node text, seen_store bigint, seen_state text, seen_epoch bigint, seen_seq bigint
) RETURNS SETOF head LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM head FOR UPDATE;
    RETURN QUERY UPDATE head SET epoch = epoch + (holder IS DISTINCT FROM new_holder)::integer, holder = new_holder,
        node = new_node, successor = NULL
        WHERE store = seen_store AND state = seen_state AND (holder = new_holder OR epoch = seen_epoch AND seq = seen_seq)
        RETURNING *;
END $$;

-- Adds lost steps to the history, and prepares the schema for the import of the files that have them.
CREATE FUNCTION extend_history(
    new_node text, seen_store bigint, seen_epoch bigint, seen_seq bigint, seqs bigint[], epochs bigint[], holders bigint[]
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    last       history;
    lost_after timestamptz := (SELECT max(written_at) FROM history);
BEGIN
    PERFORM FROM head FOR UPDATE;
    UPDATE head SET state = 'importing', holder = NULL, node = new_node, successor = NULL,
        epoch = greatest(epoch, (SELECT max(number) FROM unnest(epochs) AS number)) + 1
        WHERE store = seen_store AND epoch = seen_epoch AND seq = seen_seq;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    FOR step IN 1 .. cardinality(seqs) LOOP
        SELECT * INTO STRICT last FROM history ORDER BY last_seq DESC LIMIT 1;
        PERFORM record_step(last, epochs[step], holders[step], seqs[step], seqs[step]);
    END LOOP;
    UPDATE history SET written_at = lost_after WHERE last_seq > seen_seq;
    DELETE FROM loss WHERE NOT is_set_aside AND copied <= (SELECT seq FROM head);
    RETURN true;
END $$;
