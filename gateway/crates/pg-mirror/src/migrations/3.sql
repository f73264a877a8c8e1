-- Lets a step omit zeros. A byte of a listed file that no extent covers is zero.
-- Older programs take such a gap for a removed file, so a node leaves gaps only once `head.version` is 2.
-- Until then those programs keep using `append`.

-- Applies a step. Change i has kinds[i], and an append adds lengths[i] bytes. The extents hold the content of
-- all appends, and one of them begins at the start of each append.
CREATE FUNCTION apply_step(
    is_replicated_externally boolean, step_epoch bigint, step_holder bigint, step_seq bigint,
    kinds text[], files bigint[], paths text[], starts bigint[], lengths integer[], checksums bigint[],
    extent_files bigint[], extent_starts bigint[], extent_bytes bytea[]
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    before record;
    last   history;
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
        INSERT INTO extent SELECT unnest(extent_files), unnest(extent_starts), unnest(extent_bytes);
        FOR i IN 1 .. cardinality(kinds) LOOP
            CASE kinds[i]
            WHEN 'append' THEN
                UPDATE file_end SET length = starts[i] + lengths[i], checksum = checksums[i]
                    WHERE file = files[i] AND length = starts[i];
            WHEN 'create' THEN
                INSERT INTO file_name VALUES (files[i], paths[i]);
                INSERT INTO file_end VALUES (files[i], 0, checksums[i]);
            WHEN 'rename' THEN
                UPDATE file_name SET path = paths[i] WHERE id = files[i];
            WHEN 'remove' THEN
                INSERT INTO garbage VALUES (files[i]);
                DELETE FROM file_end WHERE file = files[i];
                DELETE FROM file_name WHERE id = files[i];
            END CASE;
            IF NOT FOUND THEN
                RAISE 'cannot % file %: it is missing or has another length', kinds[i], files[i];
            END IF;
        END LOOP;
    END IF;
    RETURN CASE WHEN before.successor IS NULL THEN 'applied' ELSE 'hand-over' END;
END $$;
