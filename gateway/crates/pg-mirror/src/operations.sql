-- The lines of the nodes' audit trails that a restore of the store replays. Rows are committed in the order of
-- their ids, so a node can follow the table.
CREATE TABLE operation (
    id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    time_ms bigint NOT NULL,
    digest  bytea  NOT NULL UNIQUE,
    line    text   NOT NULL
);
